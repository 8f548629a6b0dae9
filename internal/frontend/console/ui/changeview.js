// The view of one change: who made it and when, and what it did to each key.
//
// The data is the plan for undoing the change, with the change's last revision as its base. So the plan's current
// values are those that the change wrote, and the keys that it would delete are those that the change created.

import {authorOf, changeLink, effectOf, mayUndo, nameOf, periodOf, requestOfLink, revisionsOf} from './actions.js';
import {describeKeys} from './keylist.js';
import {$, el, explainError, plural, query, warning} from './lib.js';
import {treeLoaded} from './loading.js';
import {interruptLongRead, longRead} from './longread.js';
import {mayReadAll} from './rights.js';
import {undoChange} from './undo.js';

/** @import {Plan, Source} from './keylist.js' */
/**
 * @typedef {object} Action
 * @property {string} key
 * @property {string} prefix
 * @property {string} undo
 * @property {number} written
 * @property {number} deleted
 * @property {number} first_revision
 * @property {number} last_revision
 * @property {string} time
 * @property {string} last_time
 */

/** @type {Source['headings']} */
const headings = [
  ['overwrite', keys => `Changed ${keys}`],
  ['create', keys => `Deleted ${keys}`],
  ['delete', keys => `Created ${keys}`],
  ['keep', keys => `Changed ${keys} that another change in these revisions then replaced`],
];

let shownRequest = ''; // the query for /v1/undo that selects the change; empty while the view is closed

// drawChange shows the change that the URL names, or closes the view if the URL names none. A key only hides the view,
// so that Back returns to the same place.
export function drawChange() {
  const request = requestOfLink(location.hash);
  const returns = !!request && $('change').hidden;
  $('change').hidden = !request;
  if (returns) $('change').focus({preventScroll: true});
  if (request === shownRequest || location.hash.startsWith('#keys/')) return;
  const previous = shownRequest;
  shownRequest = request;
  $('change-content').replaceChildren();
  if (previous) interruptLongRead();
  if (request) load(request);
  else focusRow(previous);
}

/**
 * focusRow lets the keyboard continue at a change's row in the recent changes, if that row is shown.
 * @param {string} request
 */
function focusRow(request) {
  const links = [...$('actions').querySelectorAll('a')];
  links.find(link => link.getAttribute('href') === changeLink(request))?.focus();
}

/** @param {string} request */
async function load(request) {
  const output = el('div', {}, el('p', {className: 'quiet'}, 'Loading…'));
  $('change-content').replaceChildren(output);
  $('change').focus(); // so that the keyboard scrolls it
  const lastRevision = new URLSearchParams(request).get('change')?.split('-').at(-1);
  /** @type {Source['load']} */
  const loadPart = (start, isWanted) =>
    longRead(`/v1/undo?${request}&${query({base: lastRevision, leased: true, start})}`, isWanted);
  try {
    await treeLoaded; // the token's rights are then known
    const plan = await loadPart('', () => output.isConnected);
    if (plan) output.replaceChildren(...describe(plan, request, {headings, load: loadPart, isPast: true}));
  } catch (error) {
    output.replaceChildren(...describeFailure(/** @type {{code?: string}} */ (error), request));
  }
}

/**
 * @param {Plan & {change?: Action, warnings?: string[]}} plan
 * @param {string} request
 * @param {Source} source
 * @returns {HTMLElement[]}
 */
function describe(plan, request, source) {
  const action = plan.change;
  if (!action) return [el('p', {}, describeNoKeys(request))];

  const title = el('h1', {}, `Revision ${revisionsOf(action)}`);
  const undo = el('button', {className: 'needs-contact', hidden: !mayUndo(action)}, 'Undo');
  undo.onclick = () => undoChange(request);
  const facts = [effectOf(action) + nameOf(action), periodOf(action), `by ${authorOf(action)}`];
  const parts = [
    el('div', {className: 'bar title'}, title, undo),
    el('p', {className: 'quiet'}, ...facts.map(fact => el('bdi', {}, fact))),
    ...describeHidden(action, request),
    ...(plan.warnings ?? []).map(warning),
    ...describeKeys(plan, source),
  ];
  const listedCount = headings.reduce((sum, [name]) => sum + plan[name].count, 0);
  const sameCount = action.written + action.deleted - listedCount;
  const isSeries = action.first_revision < action.last_revision; // its keys may have changed in between
  const effect = isSeries ? 'had the same value before and after these revisions' : 'kept the same value';
  if (sameCount > 0) parts.push(el('p', {className: 'quiet'}, `${plural(sameCount, 'key')} ${effect}.`));
  return parts;
}

/**
 * @param {string} request
 * @returns {string}
 */
function describeNoKeys(request) {
  const keys = mayReadAll() ? 'keys' : 'keys that you may read';
  return request.includes('&') ? `The filter matches no ${keys} in this change.` : `This change has no ${keys}.`;
}

/**
 * describeHidden returns a warning if a filter hides a part of a change. A series is defined by its keys, so they are
 * not such a filter. The number of hidden keys follows when it is known.
 * @param {Action} action
 * @param {string} request
 * @returns {HTMLElement[]}
 */
function describeHidden(action, request) {
  const isSeries = action.first_revision < action.last_revision;
  const isFiltered = request.includes(isSeries ? '&events=' : '&');
  if (!isFiltered) return [];

  const whole = `${request.split('&')[0]}${isSeries ? '&match=*' : ''}`;
  const text = el('span', {}, 'A filter may hide other keys of this change. ');
  const view = el('p', {className: 'warning'}, text, el('a', {href: changeLink(whole)}, 'Show all keys'));
  /** @type {(plan: {change?: Action} | null) => void} */
  const drawCount = plan => {
    if (!plan?.change) return;
    const hiddenCount = plan.change.written + plan.change.deleted - action.written - action.deleted;
    const total = `${isSeries ? 'these revisions' : 'this revision'} ${effectOf({...plan.change, prefix: ''})}`;
    text.textContent = `A filter hides ${plural(hiddenCount, 'key')}: in all, ${total}. `;
    view.hidden = !hiddenCount;
  };
  longRead(`/v1/undo?${whole}&leased=true`, () => request === shownRequest).then(drawCount, error =>
    text.append(`Could not count them: ${explainError(error)} `),
  );
  return [view];
}

/**
 * @param {{code?: string}} error
 * @param {string} request
 * @returns {HTMLElement[]}
 */
function describeFailure(error, request) {
  if (error.code === 'revision_compacted') return [warning('This change is no longer in the history.')];
  if (error.code === 'future_revision') return [warning('This cluster has not reached that revision.')];
  const retry = el('button', {onclick: () => load(request)}, 'Retry');
  return [warning(`Could not load the change: ${explainError(error)}`), retry];
}
