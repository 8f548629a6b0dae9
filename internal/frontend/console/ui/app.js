// The frame of the page: its views, the keyboard shortcuts, and the loop that updates everything.

import './guards.js';
import {drawChange} from './changeview.js';
import {latestWriteRate, takeSample} from './charts.js';
import {drawCluster} from './cluster.js';
import {endpointsFlag} from './command.js';
import {confirmLeaving, drawNewKeyButton, newKey} from './editor.js';
import {updateElection} from './election.js';
import {updateExpiry} from './facts.js';
import {openExportDialog} from './folder.js';
import {drawHeader} from './header.js';
import {openHelp} from './help.js';
import {importKeys} from './import.js';
import {$, currentMember, explainError, isSilent, keyOfPath, setText, sleep} from './lib.js';
import {loadTree, pollWhileBusy} from './loading.js';
import {dropIgnoredToken, isLocked, lock, showLoginForm} from './login.js';
import {interruptLongRead} from './longread.js';
import {
  isMemberTableOutdated,
  loadMemberTable,
  memberName,
  pollMembers,
  removedIDs,
  summarizeCluster,
  switchMember,
} from './members.js';
import {onListClick, onListKeyDown} from './navigation.js';
import {attempt, showFailure, showMessage} from './notice.js';
import {updateRecent} from './recent.js';
import {loadRights} from './rights.js';
import {search, updateSearch} from './search.js';
import {selection} from './selection.js';
import {interruptWatch} from './subscription.js';
import {drawTimes} from './times.js';
import {redrawTree} from './treeview.js';
import {closeEditor, drawValue, editNewKey, editSelection, selectKey} from './value.js';
import {watchWhileVisible} from './watch.js';

const updateIntervalMs = 1000;
const electionIntervalMs = 150; // replaces updateIntervalMs while there is no leader
const maxElectionMs = 10000; // after this, the cluster probably has no majority, and may have none for a long time
const memberListIntervalMs = 30000;
const searchDelayMs = 100;
const serviceUnavailable = 503;

const isOpen = view => !$(`${view}-view`).hidden;

// ---- Views.

// showView shows the view that the URL's fragment names: #keys, #keys/config/mail, #recent, #changes/17, #cluster
// or #login.
function showView() {
  if (isLocked()) return;
  const [view, ...pathSegments] = location.hash.slice(1).split('/');
  if (view === 'login') {
    showLoginForm('');
    return;
  }
  const isCluster = view === 'cluster';
  const isSameView = isOpen(isCluster ? 'cluster' : 'keys');
  const path = view === 'changes' ? '' : pathSegments.join('/');
  const key = isCluster ? selection.key : keyOfPath(path);
  $('locked').hidden = true;
  $('cluster-view').hidden = !isCluster;
  $('keys-view').hidden = isCluster;
  $('to-keys').ariaCurrent = isCluster ? null : 'page';
  $('to-cluster').ariaCurrent = isCluster ? 'page' : null;

  if (!isCluster) $('to-keys').href = key ? location.hash : '#keys'; // returns to the same key
  const leavesNewKey = selection.editor?.key === newKey && isSameView && !isCluster;
  if (key !== selection.key) selectKey(key);
  else if (leavesNewKey) closeEditor();
  document.body.classList.toggle('reading', !!key || !!selection.editor);
  // A narrow screen cannot fit the keys next to the changes.
  document.body.classList.toggle('recent', view === 'recent' || view === 'changes');
  drawChange();

  if (isCluster) {
    drawCluster();
    loop.wake();
    if (!isSameView) $('cluster-view').focus(); // so that the keyboard scrolls it
  }
  redrawTree();
  updateRecent();
}

function onVisibilityChange() {
  if (document.hidden) interruptWatch();
  else redrawTree();
}

// ---- The keyboard.

const showHelp = () => openHelp().catch(showFailure);

// shortcuts apply unless the user is typing.
const shortcuts = {
  '/': focusSearch,
  '?': showHelp,
  1: () => $('to-keys').click(),
  2: () => $('to-cluster').click(),
  e() {
    if (isOpen('keys')) editSelection();
  },
  n() {
    if (isOpen('keys')) editNewKey();
  },
};

function onKeyDown(event) {
  if (!$('locked').hidden || !$('awaiting').hidden || !$('waiting').hidden) return;
  if (document.querySelector('dialog[open]')) return;
  const {key, target} = event;
  const hasControl = event.ctrlKey || event.metaKey;
  const isTyping = /INPUT|TEXTAREA|SELECT/.test(target.tagName) && target.type !== 'radio';
  const mayBeShortcut = !isTyping && !hasControl && !event.altKey;

  if (key === 'Enter' && hasControl && selection.editor && isOpen('keys')) {
    event.preventDefault(); // otherwise the key would also confirm a dialog that saving opens
    $('editor').requestSubmit();
  } else if (key === 'Escape') {
    onEscape(target);
  } else if (key === 'ArrowDown' && target === document.body) {
    $('list').focus();
  } else if (mayBeShortcut && shortcuts[key]) {
    event.preventDefault();
    shortcuts[key]();
  }
}

function onEscape(target) {
  if (!isOpen('keys')) return;
  if (target === $('search')) clearSearch();
  else if (selection.editor) closeEditor();
  else if (!$('change').hidden) location.hash = 'recent';
  else $('list').focus();
}

// ---- The search field.

let searchTimer = 0;

function scheduleSearch() {
  clearTimeout(searchTimer);
  searchTimer = setTimeout(() => search($('search').value).catch(showFailure), searchDelayMs);
}

function focusSearch() {
  if (!isOpen('keys')) $('to-keys').click();
  setTimeout(() => $('search').focus()); // after the view has changed
}

function clearSearch() {
  $('search').value = '';
  $('list').focus();
  scheduleSearch();
}

function onSearchKeyDown(event) {
  if (event.key !== 'ArrowDown' && event.key !== 'Enter') return;
  event.preventDefault();
  $('list').focus();
}

// ---- The update loop.

const loop = {
  wake: () => {}, // ends the pause before the next update
  leaderLostAtMs: 0, // zero while there is a leader
  membersLoadedAtMs: 0,
  isTreeLoaded: false,
};

// runLoop updates the page while it is visible, until the member asks for a token.
async function runLoop() {
  while (!isLocked()) {
    if (document.hidden) {
      await new Promise(resolve => document.addEventListener('visibilitychange', resolve, {once: true}));
    }
    const {url} = currentMember;
    await update().catch(onUpdateError);
    // After a failover, the polls still show the previous member as up.
    if (currentMember.url !== url) await update().catch(onUpdateError);
    draw();

    const woken = new Promise(resolve => {
      loop.wake = resolve;
    });
    await Promise.race([sleep(nextIntervalMs()), woken]);
  }
}

function draw() {
  drawHeader();
  drawTimes();
  if (isOpen('cluster')) drawCluster();
}

async function update() {
  if (!currentMember.status) {
    await loadRights();
    $('waiting').hidden = true;
    dropIgnoredToken();
    if (!$('locked').hidden) showView(); // the member has finally been able to check the token
  }
  if (removedIDs.has(currentMember.id)) await failOver('was removed', '/v1/status');
  if (currentMember.unavailableReason) await failOver('was unavailable', '/readyz');
  await pollMembers(isOpen('cluster'));
  drawAwaitedRestore(!!currentMember.status.awaiting_restore);
  updateRecent(); // not awaited, because it may take a long time
  updateElection();
  await takeSample(isOpen('cluster'));
  await updateMemberList();

  pollWhileBusy(latestWriteRate());
  updateSearch().catch(() => {}); // the next update tries again
  if (!loop.isTreeLoaded) {
    await loadTree();
    loop.isTreeLoaded = true;
  }
  watchWhileVisible();
  if (isOpen('keys')) await updateExpiry();
}

async function updateMemberList() {
  const isDue = Date.now() - loop.membersLoadedAtMs > memberListIntervalMs;
  const mayBeRemoved = summarizeCluster().toleratedFailures < 0; // a removed member reaches no other one
  if (!isDue && !isMemberTableOutdated() && !mayBeRemoved) return;
  loop.membersLoadedAtMs = Date.now();
  await loadMemberTable();
}

// drawAwaitedRestore replaces the views with the next step while the cluster serves nothing but a restore.
function drawAwaitedRestore(isAwaited) {
  $('awaiting').hidden = !isAwaited;
  for (const flag of $('awaiting').querySelectorAll('.endpoints')) setText(flag, endpointsFlag());
  setText($('awaiting-error'), '');
}

async function onUpdateError(error) {
  if (error.silent) setText($('awaiting-error'), 'The member is not responding. Check that it is running.');
  else drawAwaitedRestore(error.code === 'awaiting_restore');
  if (!error.silent) $('waiting').hidden = true;
  if (error.code === 'awaiting_restore') return;
  const isBug = !error.silent && !error.status;
  if (isBug) reportError(error);
  if (currentMember.status) {
    if (error.silent)
      await failOver(removedIDs.has(currentMember.id) ? 'was removed' : 'stopped responding', '/v1/status');
    return;
  }
  if (isLocked()) return;
  setText($('source'), `Retrying: ${error.message}`);
  // Without a majority, a member cannot tell a wrong token from one that it has not heard of yet.
  if (error.status >= 500 && sessionStorage.getItem('token')) {
    showLoginForm(`This token could not be checked, and may be wrong: ${explainError(error)} This page keeps trying.`);
  }
  drawWaiting(error);
}

// drawWaiting replaces the views with the reason why the member does not serve them yet, for example because it is
// waiting for the other members.
function drawWaiting(error) {
  if (error.status === serviceUnavailable && $('locked').hidden) $('waiting').hidden = false;
  setText($('waiting-reason'), `Reason: ${explainError(error)}`);
}

// failOver switches to a member that responds to a request for probePath. reason is the problem with the current one,
// in the past tense, because the message stays even if that member recovers.
async function failOver(reason, probePath) {
  const oldID = currentMember.id;
  if (!(await switchMember(probePath))) return;
  interruptWatch(); // the watch resumes on the new member, even if the old one keeps its connection open
  interruptLongRead();
  if (!selection.editor) drawValue(); // it contains the member's address
  if (currentMember.id === oldID) return;
  showMessage(`Member ${memberName(oldID)} ${reason}. This page now uses member ${memberName(currentMember.id)}.`);
  drawHeader();
}

function nextIntervalMs() {
  if (currentMember.status?.leader) {
    loop.leaderLostAtMs = 0;
    return updateIntervalMs;
  }
  loop.leaderLostAtMs ||= Date.now();
  return Date.now() - loop.leaderLostAtMs < maxElectionMs ? electionIntervalMs : updateIntervalMs;
}

// ---- Startup.

$('list').onscroll = redrawTree;
$('list').onclick = onListClick;
$('list').onkeydown = onListKeyDown;
$('search').oninput = scheduleSearch;
$('search').onkeydown = onSearchKeyDown;
$('new-key').onclick = editNewKey;
$('to-recent').onclick = () => {
  if (selection.editor) closeEditor();
};
$('import').onclick = () => attempt(importKeys);
$('export').onclick = () => attempt(openExportDialog);
$('help-open').onclick = showHelp;
addEventListener('keydown', onKeyDown);
addEventListener('beforeunload', confirmLeaving);
addEventListener('hashchange', showView);
addEventListener('resize', redrawTree);
addEventListener('unauthorized', event => lock(event.detail));
addEventListener('election', () => isOpen('cluster') && loop.wake());
document.addEventListener('visibilitychange', onVisibilityChange);

drawNewKeyButton();
showView();
runLoop();
setInterval(() => isSilent() && draw(), updateIntervalMs); // the loop may be waiting for a member that hangs
