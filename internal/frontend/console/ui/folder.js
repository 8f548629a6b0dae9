// What users can do with all keys of a folder: export them, delete them, and undo changes.

import {ask} from './dialog.js';
import {call, el, keyText, list, plural, query} from './lib.js';
import {mayWrite} from './rights.js';
import {undoKeys} from './undo.js';

export async function openFolder(prefix) {
  const {count, revision} = await list({prefix, count: true}),
    actions = mayWrite(prefix) ? ['Export', 'Undo changes', 'Delete'] : ['Export'];
  const action = await ask(keyText(prefix), [el('p', {}, plural(count, 'key'))], ...actions);
  if (action === 'Export') await download(prefix, `${keyText(prefix).replace(/[^\w.-]+/g, '-')}export.ndjson`);
  if (action === 'Undo changes') await undoKeys({prefix});
  if (action === 'Delete') await remove(prefix, count, revision);
}

// remove deletes the keys in one transaction, and only if none of them has changed since the user has seen their number.
async function remove(prefix, count, revision) {
  const name = keyText(prefix),
    prefix_b64 = btoa(prefix),
    all = `Delete ${plural(count, 'key')}`;
  if (!(await ask(`Delete ${name}?`, [el('p', {}, 'This deletes all keys in the folder.')], all))) return;
  const body = {if: [{prefix_b64, op: '<', mod_revision: revision + 1}], then: [{delete: {prefix_b64}}]};
  const tooMany = count > 10000; // to compare
  if (!tooMany && (await (await call('/v1/txn', {method: 'POST', body: JSON.stringify(body)})).json()).succeeded)
    return;
  const text =
    (tooMany ? 'There are too many keys to check for changes. ' : 'Nothing was deleted, because a key has changed. ') +
    'If you continue, keys that are written in the meantime are deleted, too.';
  if (await ask(`Delete ${name} anyway?`, [el('p', {}, text)], 'Delete all'))
    await call(`/v1/kv?${query({prefix})}`, {method: 'DELETE'});
}

// download saves all keys that start with the prefix, as one file that can be imported or restored.
export async function download(prefix, name, tokens = false) {
  const options = {headers: {Accept: 'application/x-ndjson'}, signal: null}, // may take long
    file = await (await call(`/v1/kv?${query({prefix})}&tokens=${tokens}`, options)).blob();
  if (!(await file.slice(-100).text()).includes('"end":true')) throw new Error('the export is incomplete');
  const link = el('a', {href: URL.createObjectURL(file), download: name});
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60000);
}
