// The list of recent changes, with one row for each action. It fills the right pane while no key is selected.

import {authorOf, changeLink, effectOf, listActions, mayUndo, nameOf, periodOf, revisionsOf} from './actions.js';
import {$, currentMember, el, explainError, keyPath, setText, toKey} from './lib.js';
import {localTime} from './times.js';
import {undoChange} from './undo.js';

const maxRows = 50;

// A request may make the member read its whole history, so the pause after a request is at least minPauseMs, and at
// least pauseFactor times as long as the request took.
const minPauseMs = 2000;
const pauseFactor = 10;

const rows = new Map(); // maps the first revision of an action to its row
const state = {
  loading: false, // whether a request is in progress
  pauseEndMs: 0, // the performance.now() time before which no request is sent
  shownVersion: '', // the result of currentVersion when the rows were requested
  // pages has an item for each step back from the newest rows: the last revision of the page, and the first revisions
  // of the actions on newer pages. Such an action can begin before that revision, and must not appear again in part.
  pages: window.history.state?.pages ?? [],
  olderPage: null, // the item for the next step, or null if the page is loading or is the last one
};

const onlyDeletes = () => $('only-deletes').checked;
const currentChoice = () => [onlyDeletes(), state.pages.at(-1)?.revision].join();
const isDialogOpen = () => document.querySelector('dialog[open]') !== null;
const isVisible = () => !document.hidden && $('recent').offsetParent !== null && !isDialogOpen();

// currentVersion returns a string that changes whenever the rows may have changed. It includes the date because the
// rows say "today".
function currentVersion() {
  const {id, revision, history} = currentMember.status;
  return [currentChoice(), id, revision, history?.since, new Date().toDateString()].join();
}

// updateRecent loads the list if it is visible and outdated, and the pause has ended.
export async function updateRecent() {
  if (!currentMember.status || state.loading || !isVisible()) return;
  if (currentVersion() === state.shownVersion || performance.now() < state.pauseEndMs) return;

  state.loading = true;
  const startMs = performance.now();
  let pauseMs = 0;
  try {
    if (await load()) pauseMs = pauseAfterRequestMs(startMs);
  } catch (error) {
    setText($('recent-error'), `Could not load the changes: ${explainError(error)} This page keeps trying.`);
    // A member that rejects the request has not read its history.
    pauseMs = error.silent ? pauseAfterRequestMs(startMs) : minPauseMs;
  }
  state.pauseEndMs = performance.now() + pauseMs;
  state.loading = false;
}

// pauseAfterRequestMs returns the pause after a request that began at startMs and has just ended.
const pauseAfterRequestMs = startMs => Math.max(minPauseMs, pauseFactor * (performance.now() - startMs));

// load loads and draws the list. It returns false if the response is no longer wanted.
async function load() {
  const version = currentVersion();
  const memberID = currentMember.id;
  const choice = currentChoice();
  const isWanted = () => isVisible() && memberID === currentMember.id && choice === currentChoice();
  const events = onlyDeletes() ? 'delete' : undefined;
  const list = await listActions({events, revision: state.pages.at(-1)?.revision, limit: maxRows}, isWanted);
  if (!list || choice !== currentChoice()) return false;
  draw(list);
  state.shownVersion = version;
  return true;
}

// updateNow loads the list without waiting for the pause to end, because the user is waiting for the result.
function updateNow() {
  state.shownVersion = '';
  state.pauseEndMs = 0;
  updateRecent();
}

// showPage replaces the rows with those of the last of the pages, or with the newest rows if there are no pages.
function showPage(pages) {
  state.pages = pages;
  state.olderPage = null;
  rememberPage();
  drawRows([]);
  drawPageButtons();
  setText($('recent-note'), 'Loading…');
  updateNow();
}

// rememberPage stores the page and the filter in the browser's current history entry, where they survive a reload.
function rememberPage() {
  window.history.replaceState({pages: state.pages, onlyDeletes: onlyDeletes()}, '');
}

// drawPageButtons never hides or disables just one button, because the other would move, or the focus would be lost.
function drawPageButtons() {
  $('pages').hidden = !state.pages.length && !state.olderPage && !$('pages').contains(document.activeElement);
  $('newer').ariaDisabled = !state.pages.length;
  $('older').ariaDisabled = !state.olderPage;
}

$('only-deletes').checked = !!window.history.state?.onlyDeletes;
$('only-deletes').onchange = () => showPage([]);
$('newer').onclick = () => {
  if (state.pages.length) showPage(state.pages.slice(0, -1));
};
$('older').onclick = () => {
  if (state.olderPage) showPage([...state.pages, state.olderPage]);
};
addEventListener('hashchange', rememberPage);
drawPageButtons();

function draw({items, since}) {
  const isOnNewerPage = action => state.pages.some(page => page.newer.has(action.first_revision));
  drawRows(items.filter(action => !isOnNewerPage(action)));
  const olderPage = {
    revision: Math.min(...items.map(action => action.last_revision)) - 1,
    newer: new Set(rows.keys()),
  };
  state.olderPage = items.length < maxRows ? null : olderPage;
  drawPageButtons();
  setText($('recent-error'), '');
  const end = items.length < maxRows ? describeEnd(items.length + state.pages.length, since) : '';
  setText($('recent-note'), `${end} Keys with leases, such as locks, are not listed.`);
}

// describeEnd returns the sentence below the last page. count is zero if no page has rows. since is the start of the
// history, if it is known.
function describeEnd(count, since) {
  const other = count ? 'other ' : '';
  const kind = onlyDeletes() ? 'deletes' : 'changes';
  const period = since ? ` since ${localTime(since)}` : '';
  return `The history has no ${other}${kind}${period}.`;
}

// drawRows shows one row for each action. It leaves existing rows in place, so that they keep the focus and a click on
// them is not lost.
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

// newRow returns an empty row for fillRow.
function newRow() {
  const summary = el('p', {}, el('span'), el('a', {className: 'key'}));
  const facts = el('p', {className: 'quiet'}, el('span'), el('span'), el('span'));
  const details = el('a', {className: 'details'}, 'Details');
  const onclick = ({target}) => {
    if (!target.closest('a[href], .details, button') && getSelection().isCollapsed) details.click();
  };
  return el(
    'li',
    {onclick},
    el('div', {}, summary, facts),
    details,
    el('button', {className: 'needs-contact'}, 'Undo'),
  );
}

// fillRow shows an action in a row.
function fillRow(row, action) {
  const [effect, name, time, author, revision, details] = row.querySelectorAll('span, a');
  setText(effect, effectOf(action));
  setText(name, nameOf(action));
  setText(time, periodOf(action));
  setText(author, `by ${authorOf(action)}`);
  setText(revision, `revision ${revisionsOf(action)}`);

  const isExactKey = action.key && !action.key.includes('\ufffd'); // the member replaces bytes that are not text
  if (isExactKey) name.href = `#keys/${keyPath(toKey(action.key))}`;
  else name.removeAttribute('href');

  details.href = changeLink(action.undo || `change=${revisionsOf(action)}&match=*`);
  details.ariaLabel = `Details: ${effectOf(action)}${nameOf(action)}`;

  const button = row.querySelector('button');
  button.hidden = !mayUndo(action);
  button.ariaLabel = `Undo: ${effectOf(action)}${nameOf(action)}`;
  button.onclick = async () => {
    if (await undoChange(action.undo)) updateNow();
  };
}
