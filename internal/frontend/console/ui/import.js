// Importing a file that an export or a backup has produced. The member treats the file as the source of an undo. So it
// verifies the whole file while it makes the plan, and the history stays intact.

import {ask, field, waitFor} from './dialog.js';
import {describeError, el, getJSON, plural, warning} from './lib.js';
import {changesKeys, describeEffects} from './plan.js';
import {applyPlan, showResult} from './undo.js';

const request = 'restore=true&match=*&overwrite=true';
const badFileStatuses = [400, 413]; // other errors are about the cluster or the token

// importKeys asks for a file, shows its plan, and applies the plan if the user confirms it.
export async function importKeys() {
  const file = await askForFile();
  if (!file) return;
  const title = `Import ${file.name}`;
  const plan = await loadPlan(title, file);
  if (!plan || !(await confirmPlan(title, plan))) return;
  try {
    const result = await applyPlan(`${request}&base=${plan.base}`, {body: file});
    showResult(
      result,
      `Imported ${plural(result.put, 'key')} from ${file.name}.`,
      result.put ? 'Undo this import' : '',
    );
  } catch (error) {
    await ask(title, [warning(describeError(error)), el('p', {}, 'Import the file again to see what is left to do.')]);
  }
}

// askForFile returns the file that the user selects, or null.
async function askForFile() {
  const input = el('input', {type: 'file', required: true});
  const content = [
    el('p', {}, 'Select an export or a backup. You will see which keys change before anything is written.'),
    el('p', {}, 'Tokens and keys with leases are skipped. To rebuild a cluster, use pontoon restore.'),
    field('File', input),
  ];
  return (await ask('Import keys', content, 'Preview')) ? input.files[0] : null;
}

// loadPlan returns the plan for a file, unless the user cancels. If there is no plan, it tells the user why.
async function loadPlan(title, file) {
  const send = signal => getJSON(`/v1/undo?${request}&dry_run=true`, {method: 'POST', body: file, signal});
  try {
    return await waitFor(`Checking ${file.name}…`, 'Nothing is written in this step.', send);
  } catch (error) {
    const advice =
      'The file must be a complete export, as Export or pontoon backup writes it. For an encrypted backup or more ' +
      'options, use pontoon restore. To store any other file as the value of a key, use pontoon put.';
    const content = [warning(`Nothing was imported: ${error.message}.`)];
    if (badFileStatuses.includes(error.status)) content.push(el('p', {}, advice));
    await ask(title, content);
    return null;
  }
}

// confirmPlan shows a plan, and reports whether the user wants to apply it.
async function confirmPlan(title, plan) {
  const view = el('div', {id: 'undo-plan'}, ...(plan.warnings ?? []).map(warning), ...describeEffects(plan));
  const refusal = refusalOf(plan);
  if (!refusal) return !!(await ask(title, [view], 'Import'));
  await ask(title, [warning(refusal), view]);
  return false;
}

// refusalOf returns the reason that the console refuses to apply a plan, or '' if there is none.
function refusalOf(plan) {
  if (plan.delete.count) return 'This file deletes keys, which an import never does. Use pontoon restore.';
  if (plan.not_atomic) return 'This plan is too large for one transaction. Use pontoon restore.';
  return changesKeys(plan) ? '' : 'Nothing to import: this file would not change any keys.';
}
