// The list of recent changes, with one row for each action. It fills the right pane while no key is selected.

import {authorOf, changeOf, effectOf, listActions, nameOf, periodOf} from './actions.js';
import {$, el, explain, home, keyPath, setText, toKey} from './lib.js';
import {mayWrite, mayWriteSome} from './rights.js';
import {localTime} from './times.js';
import {undoChange} from './undo.js';

const limit = 50; // rows

// A request may make the member read its whole history. So the pause after a request is at least minPause milliseconds,
// and at least pauseFactor times as long as the request took.
const minPause = 2000;
const pauseFactor = 10;

const rows = new Map(); // first revision of an action → its row
const state = {
  loading: false,
  notBefore: 0, // the end of the pause
  version: '', // that the rows show
};

const onlyDeletes = () => $('only-deletes').checked;
const isCovered = () => document.querySelector('dialog[open]') !== null;
const isVisible = () => !document.hidden && $('recent').offsetParent !== null && !isCovered();

// currentVersion changes whenever the rows may change. It includes the date because the rows say "today".
function currentVersion() {
  const {id, revision, history} = home.status;
  return [onlyDeletes(), id, revision, history?.since, new Date().toDateString()].join();
}

// updateRecent loads the list if it is visible and outdated, and the pause has ended.
export async function updateRecent() {
  if (!home.status || state.loading || !isVisible()) return;
  if (currentVersion() === state.version || performance.now() < state.notBefore) return;

  state.loading = true;
  const start = performance.now();
  const pauseAfterWork = () => Math.max(minPause, pauseFactor * (performance.now() - start));
  let pause = 0;
  try {
    if (await load()) pause = pauseAfterWork();
  } catch (error) {
    setText($('recent-error'), `Could not load the changes: ${explain(error)} This page keeps trying.`);
    pause = error.silent ? pauseAfterWork() : minPause; // a member that rejects the request has not read its history
  }
  state.notBefore = performance.now() + pause;
  state.loading = false;
}

// load loads and draws the list. It returns false if the response is no longer wanted.
async function load() {
  const version = currentVersion();
  const member = home.id;
  const deletes = onlyDeletes();
  const isWanted = () => isVisible() && member === home.id && deletes === onlyDeletes();
  const list = await listActions({events: deletes ? 'delete' : undefined, limit}, isWanted);
  if (!list || deletes !== onlyDeletes()) return false;
  draw(list);
  state.version = version;
  return true;
}

// updateNow skips the pause, because the user is waiting for the result.
function updateNow() {
  state.version = '';
  state.notBefore = 0;
  updateRecent();
}

$('only-deletes').onchange = () => {
  drawRows([]);
  setText($('recent-note'), 'Loading…');
  updateNow();
};

function draw({items, since}) {
  drawRows(items);
  setText($('recent-error'), '');
  setText($('recent-note'), `${describeEnd(items.length, since)} Keys with leases, such as locks, are not listed.`);
}

function describeEnd(count, since) {
  if (count === limit) return 'Older changes are not shown. To find them, use pontoon history.';
  const what = `${count ? 'other ' : ''}${onlyDeletes() ? 'deletes' : 'changes'}`;
  return `The history has no ${what}${since ? ` since ${localTime(since)}` : ''}.`;
}

// drawRows leaves the remaining rows in place, so that they keep the focus and a click on them is not lost.
function drawRows(actions) {
  const wanted = new Set(actions.map(action => action.first_revision));
  for (const [revision, row] of rows) {
    if (wanted.has(revision)) continue;
    if (row.contains(document.activeElement)) $('only-deletes').focus({preventScroll: true});
    row.remove();
    rows.delete(revision);
  }

  for (const [i, action] of actions.entries()) {
    if (!rows.has(action.first_revision)) {
      rows.set(action.first_revision, newRow());
      $('actions').insertBefore(rows.get(action.first_revision), $('actions').children[i] ?? null);
    }
    fillRow(rows.get(action.first_revision), action);
  }
}

function newRow() {
  const what = el('p', {}, el('span'), el('a', {className: 'key'}));
  const facts = el('p', {className: 'quiet'}, el('span'), el('span'), el('span'));
  return el('li', {}, el('div', {}, what, facts), el('button', {}, 'Undo'));
}

function fillRow(row, action) {
  const [effect, name, time, author, revision] = row.querySelectorAll('span, a');
  setText(effect, effectOf(action));
  setText(name, nameOf(action));
  setText(time, periodOf(action));
  setText(author, `by ${authorOf(action)}`);
  setText(revision, `revision ${changeOf(action)}`);

  const isExact = action.key && !action.key.includes('\ufffd'); // the member replaces bytes that are not text
  if (isExact) name.href = `#keys/${keyPath(toKey(action.key))}`;
  else name.removeAttribute('href');

  const button = row.querySelector('button');
  const isAllowed = action.key ? mayWrite(toKey(action.key)) : mayWriteSome(toKey(action.prefix || ''));
  button.hidden = !action.undo || !isAllowed;
  button.ariaLabel = `Undo: ${effectOf(action)}${nameOf(action)}`;
  button.onclick = async () => {
    if (await undoChange(action.undo)) updateNow();
  };
}
