// Deleting a key or a folder. The dialog says what undo cannot bring back, and the result offers to undo the rest.

import {askAndSend, waitFor} from './dialog.js';
import {bytesOf} from './formats.js';
import {el, getJSON, idempotencyHeader, keyOf, keyText, listKeys, plural, query, refusal, warning} from './lib.js';
import {showResult} from './undo.js';

/** @typedef {{mod_revision: number, lease?: string}} Entry */
/** @typedef {{deleted: number, revision: number}} Deleted */

/**
 * A Survey describes the keys that a delete would remove.
 * @typedef {object} Survey
 * @property {number} count
 * @property {number} revision the revision at which the keys were counted
 * @property {number} leased how many keys have a lease; a lower bound if isLarge is true
 * @property {boolean} isLarge whether the undo may need several transactions, which the console does not apply
 */

const maxComparedKeys = 10_000; // the most keys that a transaction can compare (kv.MaxTxnItems)
const maxUndoBytes = 4 << 20; // the size of an undo's transaction (config.MaxTxnBytes)
const undoBytesPerKey = 32; // see opBytes in internal/data/undo

/**
 * deleteKey asks for confirmation, and deletes a key unless it has changed since the user saw the entry.
 * @param {string} key
 * @param {Entry} entry
 */
export async function deleteKey(key, entry) {
  const outlook = entry.lease
    ? warning('This key expires, so undo cannot bring it back.')
    : el('p', {}, 'You can undo this for as long as it is in the history.');
  const content = [el('p', {className: 'key'}, keyText(key)), outlook];
  const result = await askAndSend('Delete this key?', content, 'Delete', async () => {
    const deleted = await deleteIfUnchanged({key_b64: btoa(key)}, entry.mod_revision);
    if (!deleted) throw refusal('Nothing was deleted, because the key has changed. Cancel to see its new value.');
    return deleted;
  });
  if (result) showDeleted(result, keyText(key), !entry.lease);
}

/**
 * deleteFolder asks for confirmation, and deletes the keys if none of them has changed since they were counted. If a
 * key has changed, or there are too many keys to check, it asks whether to delete them anyway.
 * @param {string} prefix
 */
export async function deleteFolder(prefix) {
  const name = keyText(prefix);
  /** @type {(signal: AbortSignal) => Promise<Survey>} */
  const load = signal => surveyFolder(prefix, signal);
  /** @type {Survey | undefined} */
  const survey = await waitFor(`Checking ${name}…`, 'Nothing is deleted in this step.', load);
  if (!survey) return;

  const isComparable = survey.count <= maxComparedKeys;
  const content = [el('p', {}, 'This deletes all keys in the folder.'), ...describeUndo(survey)];
  const send = async () => (isComparable ? deleteIfUnchanged({prefix_b64: btoa(prefix)}, survey.revision) : null);
  let result = await askAndSend(`Delete ${name}?`, content, `Delete ${plural(survey.count, 'key')}`, send);
  const canUndoSome = result === null || survey.leased < survey.count;
  if (result === null) result = await deleteAnyway(prefix, isComparable);
  if (result) showDeleted(result, `${plural(result.deleted, 'key')} under ${name}`, canUndoSome);
}

/**
 * surveyFolder reads the keys of a folder until it is clear whether they are too many for one undo.
 * @param {string} prefix
 * @param {AbortSignal} signal
 * @returns {Promise<Survey>}
 */
async function surveyFolder(prefix, signal) {
  const {count, revision} = await listKeys({prefix, count: true}, {signal});
  // Members with little memory also limit the number of keys in an undo's transaction.
  const survey = {count, revision, leased: 0, isLarge: count > maxComparedKeys};
  let bytes = 0;
  let after;
  do {
    const page = await listKeys({prefix, after}, {signal});
    for (const entry of page.items) {
      if (entry.lease) survey.leased++;
      else bytes += 2 * keyOf(entry).length + bytesOf(entry).length + undoBytesPerKey;
    }
    survey.isLarge ||= bytes > maxUndoBytes;
    after = page.next;
  } while (after && !survey.isLarge);
  return survey;
}

/**
 * describeUndo returns the paragraphs that say what undo can bring back.
 * @param {Survey} survey
 * @returns {HTMLElement[]}
 */
function describeUndo({leased, isLarge}) {
  const expiring = `${plural(leased, 'key')} that ${leased === 1 ? 'expires' : 'expire'}`;
  if (isLarge) {
    const text =
      'This folder may be too large to undo in the console. pontoon undo can bring it back for as long as it is in ' +
      'the history, except for keys that expire. To be safe, export it first.';
    return [warning(text)];
  }
  if (leased) return [warning(`Undo cannot bring back ${expiring}, and Recent changes does not count such keys.`)];
  return [el('p', {}, 'You can undo this for as long as it is in the history.')];
}

/**
 * deleteAnyway asks for confirmation again, and deletes a folder without a condition.
 * @param {string} prefix
 * @param {boolean} hasChanged whether a key has changed; otherwise, there are too many keys to check
 * @returns {Promise<Deleted | undefined>}
 */
function deleteAnyway(prefix, hasChanged) {
  const reason = hasChanged
    ? 'Nothing was deleted, because a key has changed.'
    : 'There are too many keys to check for changes.';
  const effect = 'If you continue, keys that are written in the meantime are deleted, too.';
  const content = [el('p', {}, `${reason} ${effect} Undo cannot bring back keys that expire.`)];
  const send = () => getJSON(`/v1/kv?${query({prefix})}`, {method: 'DELETE', headers: idempotencyHeader()});
  return askAndSend(`Delete ${keyText(prefix)} anyway?`, content, 'Delete all', send);
}

/**
 * deleteIfUnchanged deletes keys in one transaction. It returns null if one of them was written after the revision.
 * @param {{key_b64: string} | {prefix_b64: string}} keys
 * @param {number} revision
 * @returns {Promise<Deleted | null>}
 */
async function deleteIfUnchanged(keys, revision) {
  const body = JSON.stringify({if: [{...keys, op: '<', mod_revision: revision + 1}], then: [{delete: keys}]});
  const result = await getJSON('/v1/txn', {method: 'POST', body, headers: idempotencyHeader()});
  return result.succeeded ? {deleted: result.results[0].delete.deleted, revision: result.revision} : null;
}

/**
 * showDeleted shows the result of a delete. If nothing was deleted, the revision belongs to another change.
 * @param {Deleted} result
 * @param {string} what
 * @param {boolean} canUndo
 */
function showDeleted({deleted, revision}, what, canUndo) {
  const text = deleted ? `Deleted ${what}.` : 'Nothing was left to delete.';
  showResult({first_revision: revision, revision}, text, deleted && canUndo ? 'Undo this delete' : '');
}
