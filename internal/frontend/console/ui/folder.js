// What users can do with all keys of a folder: export them, delete them, and undo changes.

import {ask} from './dialog.js';
import {el, getJSON, keyText, listKeys, plural, query, sendRequest} from './lib.js';
import {mayWrite} from './rights.js';
import {undoKeys} from './undo.js';

const maxComparedKeys = 10_000; // the most keys that a transaction can compare (kv.MaxTxnItems)
const exportTailBytes = 100; // enough for the last line of an export, which marks its end
const downloadURLLifetimeMs = 60_000; // gives the browser time to start saving the file

// openFolderDialog shows the dialog for a folder, and carries out the action that the user chooses.
export async function openFolderDialog(prefix) {
  const {count, revision} = await listKeys({prefix, count: true});
  const actions = mayWrite(prefix) ? ['Export', 'Undo changes', 'Delete'] : ['Export'];
  const action = await ask(keyText(prefix), [el('p', {}, plural(count, 'key'))], ...actions);
  if (action === 'Export') await exportKeys(prefix, exportFileName(prefix));
  if (action === 'Undo changes') await undoKeys({prefix});
  if (action === 'Delete') await deleteFolder(prefix, count, revision);
}

const exportFileName = prefix => `${keyText(prefix).replace(/[^\w.-]+/g, '-')}export.ndjson`;

// deleteFolder asks for confirmation, and deletes the keys if none of them has changed since the revision at which they
// were counted. If a key has changed, or there are too many keys to check, it asks whether to delete them anyway.
async function deleteFolder(prefix, count, revision) {
  const name = keyText(prefix);
  const explanation = el('p', {}, 'This deletes all keys in the folder.');
  const confirmed = await ask(`Delete ${name}?`, [explanation], `Delete ${plural(count, 'key')}`);
  if (!confirmed) return;

  let reason = 'There are too many keys to check for changes.';
  if (count <= maxComparedKeys) {
    if (await deleteIfUnchanged(prefix, revision)) return;
    reason = 'Nothing was deleted, because a key has changed.';
  }
  const text = `${reason} If you continue, keys that are written in the meantime are deleted, too.`;
  const confirmedAgain = await ask(`Delete ${name} anyway?`, [el('p', {}, text)], 'Delete all');
  if (confirmedAgain) await sendRequest(`/v1/kv?${query({prefix})}`, {method: 'DELETE'});
}

// deleteIfUnchanged deletes the keys with a prefix in one transaction, unless one of them was written after the
// revision. It reports whether it deleted them.
async function deleteIfUnchanged(prefix, revision) {
  const prefix_b64 = btoa(prefix);
  const condition = {prefix_b64, op: '<', mod_revision: revision + 1};
  const body = JSON.stringify({if: [condition], then: [{delete: {prefix_b64}}]});
  const result = await getJSON('/v1/txn', {method: 'POST', body});
  return result.succeeded;
}

// exportKeys saves all keys that start with the prefix, as one file that can be imported or restored.
export async function exportKeys(prefix, fileName, includeTokens = false) {
  const options = {headers: {Accept: 'application/x-ndjson'}, signal: null}; // an export has no timeout
  const response = await sendRequest(`/v1/kv?${query({prefix})}&tokens=${includeTokens}`, options);
  const file = await response.blob();
  const tail = await file.slice(-exportTailBytes).text();
  if (!tail.includes('"end":true')) throw new Error('the export is incomplete');

  const link = el('a', {href: URL.createObjectURL(file), download: fileName});
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), downloadURLLifetimeMs);
}
