// What users can do with all keys of a folder: export them, delete them, and undo changes.

import {deleteFolder} from './deletion.js';
import {ask, field, waitFor} from './dialog.js';
import {decodeKey, el, keyText, listKeys, parentsOf, plural, query, refusal, sendRequest, setText} from './lib.js';
import {hasLostContact} from './members.js';
import {mayRead, mayWrite, scopes} from './rights.js';
import {openPrefixes, tree} from './tree.js';
import {undoKeys} from './undo.js';

const exportTailBytes = 100; // enough for the last line of an export, which marks its end
const downloadURLLifetimeMs = 60_000; // gives the browser time to start saving the file

// openFolderDialog shows the dialog for a folder, and carries out the action that the user chooses.
export async function openFolderDialog(prefix) {
  if (hasLostContact()) throw refusal('Folders cannot be exported or changed now.');
  const size = el('p', {}, 'Counting the keys…');
  listKeys({prefix, count: true}).then(
    ({count}) => setText(size, plural(count, 'key')),
    error => setText(size, `Could not count the keys: ${error.message}.`),
  );
  const actions = mayWrite(prefix) ? ['Export', 'Undo changes', 'Delete'] : ['Export'];
  const action = await ask(keyText(prefix), [size], ...actions);
  if (action === 'Export') await exportFolder(prefix);
  if (action === 'Undo changes') await undoKeys({prefix});
  if (action === 'Delete') await deleteFolder(prefix);
}

// openExportDialog offers to export all keys that the token can read, or a folder that contains the cursor.
export async function openExportDialog() {
  const prefixes = [...new Set([...scopes, ...parentsOf(tree.cursor).filter(mayRead)])];
  const select = el('select', {}, ...prefixes.map(prefix => el('option', {}, keyText(prefix) || 'All keys')));
  const openIndex = prefixes.findLastIndex(prefix => openPrefixes.has(prefix) && tree.cursor.startsWith(prefix));
  select.selectedIndex = Math.max(0, openIndex);
  const content = [field('Keys', select), el('p', {className: 'quiet'}, 'To export another folder, open it first.')];
  if (await ask('Export keys', content, 'Export')) await exportFolder(prefixes[select.selectedIndex]);
}

const exportFolder = prefix =>
  exportKeys(prefix, `${decodeKey(prefix).replace(/[^\p{L}\p{M}\p{N}_.-]+/gu, '-')}export.ndjson`);

// exportKeys saves all keys that start with the prefix, as one file that can be imported or restored.
export async function exportKeys(prefix, fileName, includeTokens = false) {
  const file = await waitFor(`Exporting to ${fileName}…`, 'Closing this dialog cancels the export.', async signal => {
    const headers = {Accept: 'application/x-ndjson, application/problem+json'};
    const options = {headers, signal}; // an export has no timeout
    const response = await sendRequest(`/v1/kv?${query({prefix})}&tokens=${includeTokens}`, options);
    return response.blob();
  });
  if (!file) return;
  const tail = await file.slice(-exportTailBytes).text();
  if (!tail.includes('"end":true')) throw new Error('the export is incomplete');

  const link = el('a', {href: URL.createObjectURL(file), download: fileName});
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), downloadURLLifetimeMs);
}
