// Importing a file that an export or a backup has produced. The member treats the file as the source of an undo. So it
// verifies the whole file while it makes the plan, and the history stays intact.

import {ask, field} from './dialog.js';
import {el, getJSON, plural} from './lib.js';
import {describeError} from './notice.js';
import {changesKeys, describeEffects, warning} from './plan.js';
import {applyPlan, showResult} from './undo.js';

const title = 'Import keys';
const request = 'restore=true&match=*&overwrite=true';

// importKeys asks for a file, shows its plan, and applies the plan if the user confirms it.
export async function importKeys() {
  const file = await askForFile();
  if (!file) return;
  const plan = await loadPlan(file);
  if (!plan || !(await confirmPlan(plan))) return;
  try {
    const result = await applyPlan(`${request}&base=${plan.base}`, {body: file});
    showResult(result, `Imported ${plural(result.put, 'key')}.`, 'Undo this import');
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
  return (await ask(title, content, 'Preview')) ? input.files[0] : null;
}

// loadPlan returns the plan for a file. If there is none, it tells the user why, and returns null.
async function loadPlan(file) {
  ask('Checking the file…', [el('p', {}, 'Nothing is written in this step.')]); // the next dialog replaces this one
  try {
    return await getJSON(`/v1/undo?${request}&dry_run=true`, {method: 'POST', body: file, signal: null});
  } catch (error) {
    const advice = 'The file must be a complete export. For an encrypted backup or more options, use pontoon restore.';
    await ask(title, [warning(`Nothing was imported: ${error.message}.`), el('p', {}, advice)]);
    return null;
  }
}

// confirmPlan shows a plan, and reports whether the user wants to apply it.
async function confirmPlan(plan) {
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
