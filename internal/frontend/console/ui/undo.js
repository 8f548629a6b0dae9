// The undo dialog. The user picks a change, sees the member's plan, and confirms it.
//
// A request is a URL-encoded query for /v1/undo. The request that undoes an action comes from the member, and is never
// decoded on its way back, because its keys can be binary.

import {authorOf, effectOf, listActions, nameOf, periodOf, revisionsOf} from './actions.js';
import {describeCommand} from './command.js';
import {ask, field, waitFor} from './dialog.js';
import {
  $,
  el,
  explainError,
  getJSON,
  idempotencyHeader,
  isOutcomeUnknown,
  keyTarget,
  keyText,
  parentsOf,
  query,
  warning,
} from './lib.js';
import {interruptLongRead, longRead} from './longread.js';
import {
  changesKeys,
  describeCandidateBackup,
  describeCandidates,
  describeEffects,
  describeFilter,
  describeOmissions,
  describePlan,
  describeResult,
} from './plan.js';
import {mayWrite} from './rights.js';
import {formatTime, localTime} from './times.js';

const maxListedVersions = 20; // how many versions of a key the dialog offers to undo
const unknownBackup = 'BACKUP'; // stands for a backup's name in a command

// undoChange offers the undo that a request describes. It reports whether the undo was applied.
export const undoChange = request => new UndoDialog({fields: [], read: () => ({request})}).run();

// undoKeys offers to undo a change to a {key} or {prefix}, or to a folder above it, which may no longer exist.
export const undoKeys = target => new UndoDialog(new ChangePicker(target)).run();

// pathOf returns the key of a {key}, or the prefix of a {prefix}.
const pathOf = target => target.key ?? target.prefix;

// ChangePicker has the fields in which the user selects keys, and one of their changes.
class ChangePicker {
  // Choosing other keys empties changeSelect, so that read loads their changes.
  targetSelect = el('select', {id: 'undo-what', onchange: () => this.changeSelect.replaceChildren()});
  changeSelect = el('select', {id: 'undo-when'}); // the values are requests, except that the first is empty
  fields = [field('Key or folder', this.targetSelect), field('Change', this.changeSelect)];
  targets; // the {key} or {prefix} for each option of targetSelect

  constructor(target) {
    const folders = parentsOf(pathOf(target)).filter(prefix => prefix !== target.prefix);
    const writableFolders = folders.filter(mayWrite).reverse();
    this.targets = [target, ...writableFolders.map(prefix => ({prefix}))];
    this.targetSelect.append(...this.targets.map(pathOf).map(path => el('option', {}, keyText(path))));
  }

  // read returns the selected request, or null if it is no longer wanted. Until the user selects a change, the request
  // has only the keys, and lookup is the {key} or {prefix} for which the member looks up a change.
  async read(isWanted) {
    const target = this.targets[this.targetSelect.selectedIndex];
    if (!this.changeSelect.length) {
      const options = await optionsForTarget(target, isWanted);
      if (!isWanted()) return null;
      const lookupText = target.key ? 'The latest change' : 'Find deleted keys';
      this.changeSelect.append(el('option', {value: ''}, lookupText), ...options);
    }
    if (this.changeSelect.value) return {request: this.changeSelect.value};
    return {request: query(target), lookup: target};
  }

  // select selects an option, and adds it if it is not in the list of changes.
  select(option) {
    const isListed = [...this.changeSelect.options].some(listed => listed.value === option.value);
    if (!isListed) this.changeSelect.add(option, 1);
    this.changeSelect.value = option.value;
  }
}

// optionsForTarget returns an option for each recent change to a {key} or {prefix}, or undefined if the options are no
// longer wanted.
function optionsForTarget({key, prefix}, isWanted) {
  return key ? optionsForKey(key, isWanted) : optionsForFolder(prefix, isWanted);
}

// optionsForKey offers each version, because an action may combine the mistake with the good write just before it.
async function optionsForKey(key, isWanted) {
  const history = await longRead(keyTarget(key, {history: maxListedVersions}), isWanted);
  return history?.items.map(({mod_revision, version, time, deleted}) => {
    const writeKind = version === 1 ? 'created' : 'written';
    const text = `${formatTime(time)}: ${deleted ? 'deleted' : writeKind}`;
    return el('option', {value: query({change: mod_revision, key})}, text);
  });
}

// optionsForFolder offers each action that can be undone.
async function optionsForFolder(prefix, isWanted) {
  const list = await listActions({prefix}, isWanted);
  return list?.items.filter(action => action.undo).map(optionForAction);
}

function optionForAction(action) {
  const text = `${authorOf(action)} ${effectOf(action)}${nameOf(action)} (${periodOf(action)})`;
  return el('option', {value: action.undo}, text);
}

// UndoDialog shows the plan for the user's choice, and applies the plan when the user confirms it.
class UndoDialog {
  overwriteCheckbox = el('input', {id: 'undo-overwrite', type: 'checkbox'});
  // The plan gets the focus, because in a field, a repeat of the Enter key that opened the dialog would confirm the
  // undo.
  output = el('div', {id: 'undo-plan', role: 'status', tabIndex: -1, autofocus: true});
  failure = el('p', {id: 'undo-failure', className: 'warning', role: 'alert'});
  plannedRequest = null; // the request that applies the plan on the screen, or null if there is nothing to apply
  omissions = []; // the elements that show what that plan leaves as it is
  lookedUpAction = null; // the action of that plan, if the member has chosen it
  generation = 0; // increases with each choice and when the dialog closes, so that earlier responses are ignored
  picker; // a ChangePicker, or an object with fields and a read method that never asks for a lookup

  constructor(picker) {
    this.picker = picker;
  }

  // run reports whether a plan was applied. After a failure it never repeats the request, but shows a new plan.
  async run() {
    while (await this.confirm()) {
      try {
        const result = await applyPlan(this.plannedRequest, {headers: idempotencyHeader()});
        const text = `${describeResult(result)} ${describeFilter(this.plannedRequest)}`.trim();
        showResult(result, text, 'Reverse this undo', this.omissions);
        return true;
      } catch (error) {
        this.failure.textContent = describeFailure(error);
        // Select the same action, because a new lookup could find another one.
        if (this.lookedUpAction) this.picker.select(optionForAction(this.lookedUpAction));
      }
    }
    return false;
  }

  // confirm shows the dialog until the user closes it. It returns '' unless the user confirmed the plan.
  async confirm() {
    const overwriteText = 'Also revert keys that have since changed again';
    const overwriteLabel = el('label', {className: 'check'}, this.overwriteCheckbox, overwriteText);
    const closed = ask('Undo changes', [this.failure, ...this.picker.fields, overwriteLabel, this.output], 'Undo');
    this.overwriteCheckbox.form.onchange = () => this.update();
    this.update();
    const confirmed = await closed;
    this.generation++;
    interruptLongRead();
    return confirmed;
  }

  // update loads and draws the plan for the current choice.
  async update() {
    this.generation++;
    const generation = this.generation;
    const isWanted = () => generation === this.generation;
    this.draw(['Loading…']);
    try {
      const choice = await this.picker.read(isWanted);
      if (!isWanted()) return;
      const plan = await this.loadPlan(choice.request, isWanted);
      if (!isWanted()) return;
      this.drawResponse(plan, choice);
      this.output.prepend(...(plan.warnings ?? []).map(warning)); // visible without scrolling
    } catch (error) {
      if (isWanted()) this.drawError(error);
    }
  }

  // loadPlan returns the plan for a request. If the member refuses to overwrite keys from a backup, loadPlan returns
  // the plan without that option, and adds the name of its backup as restoreFrom.
  async loadPlan(request, isWanted) {
    try {
      return await longRead(`/v1/undo?${this.withOverwrite(request)}`, isWanted);
    } catch (error) {
      if (error.code !== 'revision_compacted' || !this.overwriteCheckbox.checked) throw error;
      const plan = await longRead(`/v1/undo?${request}`, isWanted);
      if (!plan?.backup) throw error;
      return {...plan, restoreFrom: await backupName(plan.revision)};
    }
  }

  // updateFromButton is like update, but first moves the focus to the output, because the buttons in it disappear.
  updateFromButton() {
    this.output.focus();
    this.update();
  }

  // withOverwrite adds the overwrite option to a request if its checkbox is checked.
  withOverwrite(request) {
    return this.overwriteCheckbox.checked ? `${request}&overwrite=true` : request;
  }

  // drawResponse shows the member's response to a choice: a plan, further choices, or why there is nothing to undo.
  drawResponse(plan, {request, lookup}) {
    this.lookedUpAction = lookup && plan.change;
    const isCreation = lookup?.key && plan.change && plan.keep.count > 0;
    if (plan.candidates?.length) {
      this.drawCandidates(plan);
    } else if (plan.candidate_backup) {
      this.drawCandidateBackup(plan.candidate_backup, request);
    } else if (isCreation) {
      this.drawNote('The latest change created this key. To delete it, select that change above.');
    } else if (plan.restoreFrom) {
      this.draw(describeRestore(plan, this.withOverwrite(selectionOf(request))));
    } else if (plan.backup) {
      this.drawPlan(plan, `${selectionOf(request)}&revision=${plan.revision}`);
    } else if (plan.change) {
      this.drawPlan(plan, lookup ? plan.change.undo : request);
    } else if (plan.leased.count) {
      this.draw(describeEffects(plan, loaderFor(request, plan)));
    } else if (lookup) {
      this.drawNote("Neither the history nor this member's backups show a delete to undo here.");
    } else {
      this.drawNote('Nothing to undo: that revision changed no key that you may read.');
    }
  }

  drawCandidates(plan) {
    this.draw(describeCandidates(plan, action => this.select(optionForAction(action))));
  }

  drawCandidateBackup({revision, time}, request) {
    const option = el('option', {value: `${request}&revision=${revision}`}, `The backup of ${localTime(time)}`);
    this.draw(describeCandidateBackup(time, () => this.select(option)));
  }

  // select selects a change for a button in the output, and shows its plan.
  select(option) {
    this.picker.select(option);
    this.updateFromButton();
  }

  // drawPlan shows a plan. The member recomputes exactly this plan from the request and the plan's base.
  drawPlan(plan, request) {
    const fullRequest = this.withOverwrite(request);
    const load = loaderFor(fullRequest, plan);
    const content = describePlan(plan, load);
    if (describeFilter(request)) content.unshift(el('p', {}, describeFilter(request)));
    this.omissions = describeOmissions(plan, load);
    if (plan.not_atomic) {
      const text = 'This plan is too large for one transaction. Run this command, which saves the old values first:';
      this.draw([warning(text), ...describeCommand(['undo'], fullRequest), ...content]);
    } else {
      this.draw(content, changesKeys(plan) ? `${fullRequest}&base=${plan.base}` : null);
    }
  }

  drawError(error) {
    const retry = el('button', {type: 'button', onclick: () => this.updateFromButton()}, 'Retry');
    this.draw([warning(`Could not make a plan: ${explainError(error)}`), retry]);
  }

  drawNote(text) {
    this.draw([el('p', {}, text)]);
  }

  // draw replaces the output. The Undo button is enabled only if there is a request for it to send.
  draw(content, plannedRequest = null) {
    this.plannedRequest = plannedRequest;
    this.output.replaceChildren(...content);
    this.overwriteCheckbox.form.querySelector('button[value=Undo]').disabled = !plannedRequest;
  }
}

// loaderFor returns a function that reads a plan again, from a key on.
function loaderFor(request, {base}) {
  return (start, isWanted) => longRead(`/v1/undo?${request}&${query({base, start})}`, isWanted);
}

// backupName returns the name of the member's backup of a revision, or unknownBackup if it cannot be listed.
async function backupName(revision) {
  const list = await getJSON('/v1/backups').catch(() => ({}));
  return list.backups?.findLast(backup => backup.revision === revision)?.name ?? unknownBackup;
}

// describeRestore returns instructions for overwriting keys from a backup, which only pontoon restore can do.
function describeRestore({time, restoreFrom}, request) {
  const text =
    'The history does not reach back far enough, and undo uses backups only to recreate missing keys. ' +
    `To go back to the backup of ${localTime(time)}, and lose later changes to these keys, ` +
    "run this where the member's backups can be read:";
  const parts = [warning(text), ...describeCommand(['restore', restoreFrom], request)];
  if (restoreFrom === unknownBackup) {
    parts.push(el('p', {}, `An administrator can find the name for ${unknownBackup} with pontoon backup list.`));
  }
  return parts;
}

// selectionOf returns the options of a request that select keys.
function selectionOf(request) {
  const options = request.split('&');
  return options.filter(option => /^(key|prefix|match)=/.test(option)).join('&');
}

// showResult shows the result of an undo, an import or a delete until the user dismisses it. Unless reverseLabel is
// empty, it offers to reverse it. The console applies only atomic plans, so the revisions contain no changes by other
// clients. omissions are the elements that show what was left out.
export function showResult(result, text, reverseLabel, omissions = []) {
  const change = revisionsOf({first_revision: result.first_revision, last_revision: result.revision});
  const reverse = el(
    'button',
    {className: 'needs-contact', onclick: () => undoChange(query({change, match: '*'}))},
    reverseLabel,
  );
  const dismiss = el('button', {onclick: () => $('undone').replaceChildren()}, 'Dismiss');
  $('undone').replaceChildren(el('p', {}, text), ...omissions, reverseLabel && reverse, dismiss);
}

// applyPlan applies a plan, however long that takes, unless one of its keys has changed since the user saw it. options
// has the headers or the body of the request.
export async function applyPlan(request, options) {
  const response = getJSON(`/v1/undo?${request}&if_unchanged=true`, {method: 'POST', signal: null, ...options});
  // Closing the dialog cannot take the request back, so its result is reported anyway.
  await waitFor('Applying the plan…', 'Keep this page open until the plan has been applied.', () => response);
  return response;
}

// describeFailure says why applying a plan failed, and whether it may have been applied anyway.
function describeFailure(error) {
  const summary = isOutcomeUnknown(error) ? 'The undo may or may not have been applied' : 'The undo failed';
  // The hint for precondition_failed is to make a new plan, which the dialog does on its own.
  const reason = error.code === 'precondition_failed' ? `${error.message}.` : explainError(error);
  const nextStep = error.status === 403 ? '' : ' The new plan below shows what is left to do.';
  return `${summary}: ${reason}${nextStep}`;
}
