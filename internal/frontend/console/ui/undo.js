// Undo for a key or a folder. The user picks a change, sees the server's plan, and confirms it.

import {call, el, get, keyOf, keyPath, keyText, list, number, once, parentsOf, plural, query} from './lib.js';
import {ask, field} from './dialog.js';
import {mayWrite} from './rights.js';

const explain = error => el('p', {}, `${error.message}. ${error.hint || ''}`);

// changesOf returns the latest changes of {key} or {prefix}, one per revision, newest first.
async function changesOf({key, prefix}) {
  const {items} = await (key ? get(`/v1/kv/${keyPath(key)}?history=20`) : list({prefix, history: 1000}));
  return items.filter((item, i) => item.mod_revision !== items[i - 1]?.mod_revision);
}

// option describes a change. Its key is shown only for a folder, and without the folder's name.
function option(item, {key, prefix}) {
  const when = item.time ? new Date(item.time).toLocaleString() : `revision ${number(item.mod_revision)}`;
  const name = keyText(keyOf(item).slice((key ?? prefix).length));
  return el('option', {value: item.mod_revision - 1}, `${when}: ${item.deleted ? 'delete' : 'write'} ${name}`);
}

function describe(plan) {
  const line = name => el('p', {className: 'key'}, name);
  const groups = {create: 'Create', overwrite: 'Overwrite', keep: 'Keep the newer value of', leased: 'Skip (lease)'};
  const lines = Object.entries(groups).flatMap(([group, verb]) => {
    const {count, items} = plan[group],
      names = (items || []).slice(0, 5).map(item => keyText(keyOf(item)));
    if (count > names.length) names.push('…');
    return count ? [el('h3', {}, `${verb} ${plural(count, 'key')}`), ...names.map(line)] : [];
  });
  return lines.length ? lines : [el('p', {}, 'Nothing to undo')];
}

// openUndo offers to undo changes of {key} or {prefix}, or of a folder above it, which may no longer exist.
export async function openUndo(target, problem) {
  const folders = parentsOf(target.key ?? target.prefix).filter(prefix => prefix !== target.prefix && mayWrite(prefix)),
    targets = [target, ...folders.reverse().map(prefix => ({prefix}))],
    what = el('select', {id: 'undo-what'}, ...targets.map(to => el('option', {}, keyText(to.key ?? to.prefix)))),
    when = el('select', {id: 'undo-when'}),
    overwrite = el('input', {id: 'undo-overwrite', type: 'checkbox'}),
    output = el('div', {id: 'undo-plan', role: 'status'});
  let planned, // the query that applies the plan on the screen
    turn = 0; // only the answers to the latest choice count

  async function update(event) {
    const mine = ++turn,
      selected = targets[what.selectedIndex],
      button = output.parentNode.querySelector('button[value=Undo]');
    button.disabled = true;
    output.replaceChildren('Loading…');
    try {
      if (!when.length || event?.target === what) {
        when.replaceChildren();
        const changes = await changesOf(selected);
        if (mine !== turn) return;
        if (!changes.length) return output.replaceChildren('The history has no changes to undo.');
        when.append(...changes.map(item => option(item, selected)));
        when.selectedIndex = Math.max(0, changes.findIndex(item => item.deleted));
      }
      const options = query({...selected, revision: when.value, overwrite: overwrite.checked || undefined}),
        plan = await get(`/v1/undo?${options}`);
      if (mine !== turn) return;
      planned = `${options}&base=${plan.base}`;
      output.replaceChildren(...describe(plan));
      button.disabled = !plan.create.count && !plan.overwrite.count;
    } catch (error) {
      if (mine === turn) output.replaceChildren(explain(error));
    }
  }

  what.onchange = when.onchange = overwrite.onchange = update;
  const choices = [field('Key or folder', what), field('Go back to just before', when)],
    also = el('label', {className: 'check'}, overwrite, 'Also overwrite values that have changed since'),
    answer = ask('Undo changes', [problem ? explain(problem) : '', ...choices, also, output], 'Undo');
  update();
  if (!(await answer)) return;
  await call(`/v1/undo?${planned}`, {method: 'POST', headers: once()}).catch(error =>
    openUndo(targets[what.selectedIndex], error),
  );
}
