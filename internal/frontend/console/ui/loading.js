// Loads the names in the tree's folders: at startup, when a folder is opened, and while the store is too busy to watch.

import {currentMember, keyOf, listKeys, toKey} from './lib.js';
import {invalidateCountsBefore, invalidatePreviews, setPreview} from './previews.js';
import {mayReadAll, scopes} from './rights.js';
import {
  expandedSubtrees,
  hasMissedChanges,
  isWatchPartial,
  lastSkippedRevision,
  recordChangeRate,
  updateSubscription,
} from './subscription.js';
import {expandedPrefixes, finishLoading, folders, isLoading, maxNames, newFolder, openPrefixes, tree} from './tree.js';
import {redrawTree} from './treeview.js';

export const namesPerPage = 10000;
const maxOpenScopes = 5; // the number of a token's prefixes that are opened at startup
const minPollGapMs = 1900; // pollWhileBusy is called once per second, so it polls every two seconds
const minReloadGapMs = 2000; // plus 1 ms for each name in the folder

let polledAtMs = 0;
let resolveTreeLoaded;

// treeLoaded resolves when the first folders are loaded. Anything that is read after that is at least as new as the
// start of the watch, so no change is missed.
export const treeLoaded = new Promise(resolve => {
  resolveTreeLoaded = resolve;
});

// loadTree loads the root and the open folders, and sets the revision from which the watch continues.
export async function loadTree() {
  tree.allKeys = null;
  if (!mayReadAll()) {
    for (const scope of scopes.slice(0, maxOpenScopes)) openPrefixes.add(scope);
  }
  await Promise.all(expandedPrefixes().map(loadFolder));
  tree.revision = Math.min(...[...folders.values()].map(folder => folder.revision));
  invalidatePreviews();
  resolveTreeLoaded();
}

// loadFolder loads the names in a folder. A new folder shows them page by page. A folder that is loaded again keeps its
// old names until all pages have arrived.
export async function loadFolder(prefix) {
  const previous = folders.get(prefix);
  const folder = newFolder({
    prefix,
    listsScopes: !prefix && !mayReadAll(),
    ids: previous?.ids ?? [],
    wasLoaded: !!previous,
  });
  folders.set(prefix, folder);
  if (folder.listsScopes) {
    folder.revision = currentMember.status.revision;
    finishLoading(folder, scopes);
    redrawTree();
    return;
  }

  const ids = [];
  let after;
  do {
    const page = await listKeys({prefix, keys: true, delimiter: '/', limit: namesPerPage, after});
    if (folder !== folders.get(prefix)) return; // the folder was closed, or is being loaded again
    ids.push(...idsOf(page));
    if (!previous) folder.ids = ids;
    folder.revision = page.revision;
    folder.isTruncated = page.next !== undefined;
    setPreview(prefix, {count: page.count, revision: page.revision});
    redrawTree();
    after = page.next;
  } while (after && ids.length < maxNames);
  finishLoading(folder, ids);
  updateSubscription();
}

// idsOf returns the keys and subfolders on a page of a list, in order.
function idsOf(page) {
  const binaryPrefixes = page.prefixes_b64 || [];
  return [...page.items.map(keyOf), ...page.prefixes.map(toKey), ...binaryPrefixes.map(atob)].sort();
}

// pollWhileBusy reloads the folders and counts that a busy store's watch has not covered. Call it once per second.
export function pollWhileBusy(changesPerSecond) {
  recordChangeRate(changesPerSecond);
  updateSubscription();

  const nowMs = performance.now();
  if (!lastSkippedRevision() || nowMs - polledAtMs < minPollGapMs) return;
  polledAtMs = nowMs;
  invalidateCountsBefore(lastSkippedRevision());
  reloadUnwatchedFolders(nowMs);
  redrawTree();
}

function reloadUnwatchedFolders(nowMs) {
  const watchedPrefixes = isWatchPartial() ? expandedSubtrees() : [];
  for (const prefix of expandedPrefixes()) {
    const folder = folders.get(prefix);
    if (!folder || isLoading(folder) || !hasMissedChanges(folder)) continue;
    const isDue = nowMs - folder.requestedAtMs > minReloadGapMs + folder.ids.length;
    const isWatched = watchedPrefixes.some(watched => prefix.startsWith(watched));
    if (isDue && !isWatched) loadFolder(prefix).catch(() => {}); // the header shows that the member does not respond
  }
}
