// The text of an undo's plan, and of its result. The wording follows pontoon undo, in internal/cli/undo.go.

import {el, keyOf, keyText, plural} from './lib.js';
import {authorOf, changeOf} from './actions.js';
import {localTime} from './times.js';

const shownKeys = 5; // of each group

const groups = {
  create: keys => `Create ${keys}`,
  overwrite: keys => `Overwrite ${keys}`,
  delete: keys => `Delete ${keys}`,
  keep: keys => `Keep ${keys} that changed again since`,
  leased: keys => `Skip ${keys} with a lease, which only the owner can recreate`,
};

export const changesKeys = plan => plan.create.count + plan.overwrite.count + plan.delete.count > 0;

const warning = text => el('p', {className: 'warning'}, text);

// describePlan returns the elements that show a plan for a change or a backup. Warnings precede the keys, so that
// they are visible without scrolling.
export function describePlan(plan) {
  const parts = [plan.backup ? warning(describeBackup(plan)) : describeChange(plan.change)];
  if (plan.not_atomic)
    parts.push(warning('This plan is too large for one transaction, so clients may see it partly applied.'));
  parts.push(...(plan.warnings ?? []).map(warning));
  for (const [group, heading] of Object.entries(groups)) parts.push(...describeGroup(plan[group], heading));
  if (!changesKeys(plan)) parts.push(el('h3', {}, 'Nothing to undo'));
  return parts;
}

function describeChange(action) {
  const author = el('bdi', {}, authorOf(action));
  return el('p', {}, `Undo revision ${changeOf(action)} (${localTime(action.time)}, by `, author, '):');
}

// describeBackup says why a plan uses a backup, and what the backup lacks.
function describeBackup({revision, time, backup}) {
  const reason = backup.history_since
    ? `The history starts at ${localTime(backup.history_since)}.`
    : 'The history does not reach back far enough.';
  const text = `${reason} Using the backup of ${localTime(time)} (revision ${revision}).`;
  if (backup.lost_until_revision === revision) return text; // the backup has exactly the requested state

  const lost = backup.lost_until
    ? `${localTime(time)} and ${localTime(backup.lost_until)}`
    : `revisions ${revision} and ${backup.lost_until_revision}`;
  return `${text} Changes between ${lost} cannot be recovered.`;
}

function describeGroup({count, items = []}, heading) {
  if (!count) return [];
  const names = items.slice(0, shownKeys).map(item => keyText(keyOf(item)));
  if (count > names.length) names.push('…');
  return [el('h3', {}, heading(plural(count, 'key'))), ...names.map(name => el('p', {className: 'key'}, name))];
}

// describeResult returns a sentence such as "500 keys are back."
export function describeResult({put, deleted}) {
  const clauses = [];
  if (put) clauses.push(`${plural(put, 'key')} ${put === 1 ? 'is' : 'are'} back`);
  if (deleted) clauses.push(`${plural(deleted, 'key')} ${deleted === 1 ? 'was' : 'were'} deleted`);
  return `${clauses.join(', and ')}.`;
}
