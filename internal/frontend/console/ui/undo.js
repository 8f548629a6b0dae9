// The undo dialog. The user picks a change, sees the member's plan, and confirms it.

import {$, el, explain, get, home, keyPath, keyText, once, parentsOf, query} from './lib.js';
import {authorOf, changeOf, effectOf, listActions, nameOf} from './actions.js';
import {ask, field} from './dialog.js';
import {interruptLongRead, longRead} from './longread.js';
import {changesKeys, describePlan, describeResult} from './plan.js';
import {mayWrite} from './rights.js';
import {formatTime} from './times.js';

// undoChange offers to undo an action, or only its deletes. It reports whether the undo was applied.
export function undoChange(action, onlyDeletes) {
  const options = {change: changeOf(action), events: onlyDeletes ? 'delete' : undefined};
  return new UndoDialog([], () => options).run();
}

// undoKeys offers to undo a change of {key} or {prefix}, or of a folder above it, which may no longer exist.
export function undoKeys(target) {
  const folders = parentsOf(target.key ?? target.prefix).filter(prefix => prefix !== target.prefix && mayWrite(prefix));
  const targets = [target, ...folders.reverse().map(prefix => ({prefix}))];
  const what = el('select', {id: 'undo-what'}, ...targets.map(to => el('option', {}, keyText(to.key ?? to.prefix))));
  const when = el('select', {id: 'undo-when'});
  what.onchange = () => when.replaceChildren();

  async function choose(isWanted) {
    const keys = targets[what.selectedIndex];
    if (!when.length) {
      const options = await (keys.key ? optionsForKey(keys.key, isWanted) : optionsForFolder(keys.prefix, isWanted));
      if (!isWanted()) return null;
      when.append(el('option', {value: ''}, 'The latest delete'), ...options);
      when.selectedIndex = keys.key && options.length ? 1 : 0; // for a single key, its latest change
    }
    return {...keys, change: when.value || undefined};
  }

  return new UndoDialog([field('Key or folder', what), field('Change', when)], choose).run();
}

// optionsForKey offers each version, because an action may combine the mistake with the good write just before it.
async function optionsForKey(key, isWanted) {
  const history = await longRead(`/v1/kv/${keyPath(key)}?history=20`, isWanted);
  return history?.items.map(({mod_revision, time, deleted}) =>
    el('option', {value: mod_revision}, `${formatTime(time)}: ${deleted ? 'deleted' : 'written'}`),
  );
}

async function optionsForFolder(prefix, isWanted) {
  const list = await listActions({prefix}, isWanted);
  return list?.items.map(action => {
    const text = `${formatTime(action.time)}: ${authorOf(action)} ${effectOf(action)}${nameOf(action)}`;
    return el('option', {value: changeOf(action)}, text);
  });
}

class UndoDialog {
  overwrite = el('input', {id: 'undo-overwrite', type: 'checkbox'});
  // The plan gets the focus, because in a field, a repeat of the Enter key that opened the dialog would confirm it.
  output = el('div', {id: 'undo-plan', role: 'status', tabIndex: -1, autofocus: true});
  failure = el('p', {id: 'undo-failure', className: 'warning', role: 'alert'});
  planned = null; // the query options that apply the plan on the screen
  turn = 0; // only the responses to the latest choice count

  // choose returns the query options of /v1/undo that the user has selected in the fields.
  constructor(fields, choose) {
    this.fields = fields;
    this.choose = choose;
  }

  // run reports whether a plan was applied. After a failure it never repeats the request, but shows a new plan.
  async run() {
    while (await this.confirm()) {
      try {
        const result = await apply(this.planned);
        home.say(`${describeResult(result)} To reverse this, use the list of recent changes.`);
        return true;
      } catch (error) {
        this.failure.textContent = describeFailure(error);
      }
    }
    return false;
  }

  async confirm() {
    const also = el('label', {className: 'check'}, this.overwrite, 'Also revert keys that have since changed again');
    const answer = ask('Undo changes', [this.failure, ...this.fields, also, this.output], 'Undo');
    this.overwrite.form.onchange = () => this.update();
    this.update();
    const confirmed = await answer;
    this.turn++;
    interruptLongRead();
    return confirmed;
  }

  async update() {
    const turn = ++this.turn;
    const isWanted = () => turn === this.turn;
    this.draw(['Loading…']);
    try {
      const options = {...(await this.choose(isWanted)), overwrite: this.overwrite.checked};
      const plan = await longRead(`/v1/undo?${query(options)}`, isWanted);
      if (isWanted()) this.drawPlan(plan, options);
    } catch (error) {
      if (isWanted()) this.drawError(error);
    }
  }

  drawPlan(plan, options) {
    const found = plan.change || plan.backup;
    if (found) this.draw(describePlan(plan), changesKeys(plan) ? optionsToApply(plan, options) : null);
    else if (options.change) this.draw(['Nothing to undo: that revision changed no key that you may read.']);
    else this.draw(["Neither the history nor this member's backups show a delete here. Select another change."]);
  }

  drawError(error) {
    const retry = el('button', {type: 'button'}, 'Retry');
    retry.onclick = () => {
      this.output.focus(); // the button disappears
      this.update();
    };
    this.draw([el('p', {className: 'warning'}, `Could not make a plan: ${explain(error)}`), retry]);
  }

  draw(content, planned = null) {
    this.planned = planned;
    this.output.replaceChildren(...content);
    this.overwrite.form.querySelector('button[value=Undo]').disabled = !planned;
  }
}

// optionsToApply returns the query options with which the member recomputes exactly this plan.
function optionsToApply(plan, options) {
  const same = {...options, base: plan.base};
  if (plan.backup) return {...same, change: undefined, events: undefined, revision: plan.revision};
  if (options.change) return same;
  return {...same, change: changeOf(plan.change), events: 'delete'}; // the member has chosen the latest delete
}

// apply applies a plan, however long that takes, and shows a dialog in the meantime.
async function apply(options) {
  const note = el('p', {}, 'A large undo can take minutes. Keep this page open until it has finished.');
  const closed = ask('Applying the plan…', [note]);
  try {
    return await get(`/v1/undo?${query(options)}`, {method: 'POST', headers: once(), signal: null});
  } finally {
    if (note.isConnected) $('ask').close();
    await closed;
  }
}

function describeFailure(error) {
  const mayBeApplied = error.outcome !== 'not_applied' && error.outcome !== 'applied';
  const summary = mayBeApplied ? 'The undo may or may not have been applied' : 'The undo failed';
  const reason = error.code === 'precondition_failed' ? `${error.message}.` : explain(error); // its hint is a new plan
  return `${summary}: ${reason} The new plan below shows what is left to do.`;
}
