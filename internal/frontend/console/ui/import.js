// Importing a file that an export or a backup has produced. The member treats the file as the source of an undo. So it
// verifies the whole file while it makes the plan, and the history stays intact.

import {ask, field, waitFor} from './dialog.js';
import {describeError, el, getJSON, plural, query, warning} from './lib.js';
import {interruptLongRead, longRead} from './longread.js';
import {changesKeys, describeEffects, describeOmissions} from './plan.js';
import {applyPlan, showResult} from './undo.js';

const request = 'restore=true&match=*&overwrite=true';
const badFileStatuses = [400, 413]; // other errors are about the cluster or the token

// importKeys asks for a file, shows its plan, and applies the plan if the user confirms it. If a key has changed by
// then, it shows a new plan.
export async function importKeys() {
  const selected = await askForFile();
  const file = selected && (await copyOf(selected));
  if (!file) return;
  let failure = '';
  while (true) {
    const plan = await loadPlan(file);
    if (!plan || !(await confirmPlan(file, plan, failure))) return;
    try {
      const result = await applyPlan(`${request}&base=${plan.base}`, {body: file});
      const text = `Imported ${plural(result.put, 'key')} from ${file.name}.`;
      showResult(result, text, result.put ? 'Undo this import' : '', describeOmissions(plan, loaderFor(file, plan)));
      return;
    } catch (error) {
      if (error.code !== 'precondition_failed') {
        await tell(
          file,
          warning(describeError(error)),
          el('p', {}, 'Import the file again to see what is left to do.'),
        );
        return;
      }
      failure = 'Not applied: a key has changed since the preview. This is the new preview.';
    }
  }
}

const tell = (file, ...content) => ask(`Import ${file.name}`, content);

// copyOf returns a copy of a file, so that the import sends what the preview has shown, even if the file changes on
// disk. If there is nothing to copy, it tells the user why.
async function copyOf(file) {
  const read = () => new Response(file.stream()).blob();
  try {
    const content = await waitFor(`Reading ${file.name}…`, 'Nothing is written in this step.', read);
    if (content?.size !== 0) return content && new File([content], file.name);
    await tell(file, warning('Nothing was imported: the file is empty.'));
  } catch {
    const text =
      'Nothing was imported: the browser could not read the file. It may have changed since you selected it.';
    await tell(file, warning(text));
  }
  return null;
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
async function loadPlan(file) {
  const send = signal => getJSON(`/v1/undo?${request}&dry_run=true`, {method: 'POST', body: file, signal});
  try {
    return await waitFor(`Checking ${file.name}…`, 'Nothing is written in this step.', send);
  } catch (error) {
    const advice =
      'The file must be a complete export, as Export or pontoon backup writes it. For an encrypted backup or more ' +
      'options, use pontoon restore. To store any other file as the value of a key, use pontoon put.';
    const content = [warning(`Nothing was imported: ${error.message}.`)];
    if (badFileStatuses.includes(error.status)) content.push(el('p', {}, advice));
    await tell(file, ...content);
    return null;
  }
}

// loaderFor returns a function that reads a plan again, from a key on.
function loaderFor(file, {base}) {
  return (start, isWanted) => {
    const path = `/v1/undo?${request}&${query({dry_run: true, base, start})}`;
    return longRead(path, isWanted, {method: 'POST', body: file});
  };
}

// confirmPlan shows a plan below the failure of the previous one, and reports whether the user wants to apply it.
async function confirmPlan(file, plan, failure) {
  const load = loaderFor(file, plan);
  const view = el('div', {id: 'undo-plan'}, ...(plan.warnings ?? []).map(warning), ...describeEffects(plan, load));
  const refusal = refusalOf(plan);
  const actions = refusal ? [] : ['Import'];
  const choice = await ask(`Import ${file.name}`, [warning(failure), warning(refusal), view], ...actions);
  interruptLongRead();
  return !!choice;
}

// refusalOf returns the reason that the console refuses to apply a plan, or '' if there is none.
function refusalOf(plan) {
  if (plan.delete.count) return 'This file deletes keys, which an import never does. Use pontoon restore.';
  if (plan.not_atomic) return 'This plan is too large for one transaction. Use pontoon restore.';
  return changesKeys(plan) ? '' : 'Nothing to import: this file would not change any keys.';
}
