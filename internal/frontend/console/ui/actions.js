// Actions, the items of GET /v1/changes, and their descriptions. The wording follows pontoon history, in
// internal/cli/undocmd/history.go.

import {keyText, plural, query, toKey} from './lib.js';
import {longRead} from './longread.js';
import {mayWrite, mayWriteSome} from './rights.js';
import {formatTime} from './times.js';

// listActions returns the response of GET /v1/changes, or null if it is no longer wanted. The items are sorted by
// start, newest first, so that an action keeps its place while it continues.
export async function listActions(options, isWanted) {
  const list = await longRead(`/v1/changes?${query(options)}`, isWanted);
  list?.items.sort((a, b) => b.first_revision - a.first_revision);
  return list;
}

// changeLink returns the address of the change that a query for /v1/undo selects, such as #changes/17-42?prefix=app.
export function changeLink(request) {
  const options = request.split('&');
  const revisions = options.find(option => option.startsWith('change=')).slice('change='.length);
  const filter = options.filter(isFilter).join('&');
  return filter ? `#changes/${revisions}?${filter}` : `#changes/${revisions}`;
}

// requestOfLink is the inverse of changeLink. It returns '' for other addresses.
export function requestOfLink(link) {
  const [, revisions, filter = ''] = link.match(/^#changes\/([1-9]\d*(?:-[1-9]\d*)?)(?:\?([^#]*))?$/) ?? [];
  return revisions ? [`change=${revisions}`, ...filter.split('&').filter(isFilter)].join('&') : '';
}

// isFilter reports whether an option only selects keys. A link from someone else must not add other options to an undo.
const isFilter = option => /^(key|prefix|match|events)=/.test(option);

// mayUndo reports whether an action can be undone, and the token may write some of its keys.
export function mayUndo({undo, key, prefix = ''}) {
  return !!undo && (key ? mayWrite(toKey(key)) : mayWriteSome(toKey(prefix)));
}

// revisionsOf returns the revisions of an action or of an undo's result: 17, or 17-42 for a series.
export function revisionsOf({first_revision, last_revision}) {
  return first_revision === last_revision ? `${first_revision}` : `${first_revision}-${last_revision}`;
}

// escapeControls makes control characters visible, so that a name from another client stays on one line.
const escapeControls = text => keyText(toKey(text));

// authorOf returns the author of an action, for display.
export const authorOf = action => (action.expired ? 'lease expiry' : escapeControls(action.by || 'unknown'));

// nameOf returns the key of an action, or the prefix of its keys, for display.
export const nameOf = action => escapeControls(action.key || action.prefix || '');

// effectOf returns what an action did, up to its name, such as "deleted 500 keys under ".
export function effectOf({key, prefix, written, deleted}) {
  if (key) return deleted ? 'deleted ' : 'wrote ';

  const effects = [];
  if (written) effects.push(`wrote ${plural(written, 'key')}`);
  if (deleted) effects.push(`deleted ${plural(deleted, 'key')}`);
  const text = effects.join(' and ');
  if (!prefix) return text;
  return prefix.endsWith('/') ? `${text} under ` : `${text} starting with `;
}

// periodOf returns when an action began, and also when it ended if that was in a later second.
export function periodOf({key, first_revision, last_revision, time, last_time}) {
  const period = time === last_time ? formatTime(time) : `from ${formatTime(time)} until ${formatTime(last_time)}`;
  const isRepeated = key && first_revision < last_revision;
  return isRepeated ? `repeatedly, ${period}` : period;
}
