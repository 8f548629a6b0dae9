// Which keys the page watches. Normally it watches the whole store, so that it can also highlight closed folders. While
// the store is busy, the page watches only what is open, and polls the rest; see pollWhileBusy in loading.js.

import {currentMember, query} from './lib.js';
import {mayRead, scopes} from './rights.js';
import {visibleRows} from './rows.js';
import {selection} from './selection.js';
import {isLoading, isSubfolder, openSubfolders, topFolder, tree} from './tree.js';

const busyChangesPerSecond = 100; // above this rate, the store counts as busy
const busyForMs = 10000; // how long it then stays busy
const maxTerms = 100; // the number of keys and prefixes that a member accepts in one watch

let busyUntilMs = 0;
let current = null; // {terms, isPartial, controller} of the latest watch
let partialUntilRevision = 0; // where the latest watch that did not cover all keys ended

export const isBusy = () => performance.now() < busyUntilMs;

// recordChangeRate decides whether the store is busy.
export function recordChangeRate(changesPerSecond) {
  if (changesPerSecond > busyChangesPerSecond) busyUntilMs = performance.now() + busyForMs;
}

// isWatchPartial reports whether the watch covers only some of the keys.
export const isWatchPartial = () => !!current?.isPartial;

// lastSkippedRevision returns the latest revision whose changes the watch may not have reported.
export function lastSkippedRevision() {
  return isWatchPartial() ? Math.max(tree.revision, currentMember.status.revision) : partialUntilRevision;
}

// hasMissedChanges reports whether the watch may have skipped a change since the names in a folder were read.
export const hasMissedChanges = folder => folder.revision < lastSkippedRevision();

const canWatchAll = () => !isBusy() && scopes.length <= maxTerms;

// expandedSubtrees returns the prefixes of the outermost folders whose keys all have a row.
export function expandedSubtrees(folder = topFolder()) {
  if (folder.isFlat) return [];
  const open = openSubfolders(folder);
  const hasClosedSubfolder = folder.ids.filter(id => isSubfolder(folder, id)).length > open.length;
  if (hasClosedSubfolder || isLoading(folder) || folder.listsScopes) {
    return open.flatMap(subfolder => expandedSubtrees(subfolder));
  }
  return [folder.prefix];
}

// wantedTerms returns the query options for the keys and prefixes that the page must watch now.
function wantedTerms() {
  if (canWatchAll()) return scopes.map(prefix => query({prefix})).join('&');

  const prefixes = expandedSubtrees();
  const visibleKeys = visibleRows()
    .filter(row => !row.isFolder)
    .map(row => row.id);
  const keys = [...new Set([selection.key, ...visibleKeys])]
    .filter(key => key && mayRead(key))
    .filter(key => !prefixes.some(prefix => key.startsWith(prefix)));
  const terms = [...keys.map(key => query({key})), ...prefixes.map(prefix => query({prefix}))];
  return terms.slice(0, maxTerms).sort().join('&') || 'key=%00'; // a watch needs at least one term
}

// subscribe returns the query options for a new watch, and the signal that ends it.
export function subscribe() {
  if (isWatchPartial()) partialUntilRevision = tree.revision;
  current = {terms: wantedTerms(), isPartial: !canWatchAll(), controller: new AbortController()};
  return {terms: current.terms, signal: current.controller.signal};
}

// interruptWatch ends the current watch. A new one starts at once, unless the page is hidden.
export const interruptWatch = () => current?.controller.abort();

// updateSubscription restarts the watch if the page must watch other keys now.
export function updateSubscription() {
  if (!current) return;
  if (wantedTerms() !== current.terms || current.isPartial === canWatchAll()) interruptWatch();
}
