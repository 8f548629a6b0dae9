// The frame of the page: its views, the keyboard shortcuts, and the loop that updates everything.

import {latestWriteRate, takeSample} from './charts.js';
import {drawCluster} from './cluster.js';
import {confirmLeaving} from './editor.js';
import {updateElection} from './election.js';
import {updateExpiry} from './facts.js';
import {drawHeader} from './header.js';
import {openHelp} from './help.js';
import {$, currentMember, keyOfPath, setText, sleep} from './lib.js';
import {loadTree, pollWhileBusy} from './loading.js';
import {interruptLongRead} from './longread.js';
import {addresses, loadMemberTable, memberName, members, pollMembers, switchMember} from './members.js';
import {onListClick, onListKeyDown} from './navigation.js';
import {showFailure, showMessage} from './notice.js';
import {updateRecent} from './recent.js';
import {loadRights} from './rights.js';
import {search} from './search.js';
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

const isOpen = view => !$(`${view}-view`).hidden;

// ---- Logging in.

const needsToken = () => !$('locked').hidden;

// askForToken replaces the views with the login form. problem is the reason the current token was rejected, if any.
function askForToken(problem) {
  $('token-error').textContent = problem ? `This token does not work: ${problem}.` : '';
  $('locked').hidden = false;
  $('keys-view').hidden = true;
  $('cluster-view').hidden = true;
  document.body.classList.add('locked');
  $('token').focus();
  interruptWatch();
}

function onTokenSubmit(event) {
  event.preventDefault();
  sessionStorage.setItem('token', $('token').value.trim());
  location.reload();
}

// ---- Views.

// showView shows the view that the URL's fragment names: #keys, #keys/config/mail, #recent or #cluster.
function showView() {
  if (needsToken()) return;
  const [view, ...pathSegments] = location.hash.slice(1).split('/');
  const isCluster = view === 'cluster';
  const key = isCluster ? selection.key : keyOfPath(pathSegments.join('/'));
  $('cluster-view').hidden = !isCluster;
  $('keys-view').hidden = isCluster;
  $('to-keys').ariaCurrent = isCluster ? null : 'page';
  $('to-cluster').ariaCurrent = isCluster ? 'page' : null;
  document.body.classList.toggle('reading', !!key);
  document.body.classList.toggle('recent', view === 'recent'); // a narrow screen cannot fit the keys next to the list

  if (!isCluster) $('to-keys').href = key ? location.hash : '#keys'; // returns to the same key
  if (key !== selection.key) selectKey(key);
  if (isCluster) {
    drawCluster();
    loop.wake();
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
  if (needsToken() || document.querySelector('dialog[open]')) return;
  const {key, target} = event;
  const hasControl = event.ctrlKey || event.metaKey;
  const isTyping = /INPUT|TEXTAREA|SELECT/.test(target.tagName) && target.type !== 'radio';
  const mayBeShortcut = !isTyping && !hasControl && !event.altKey;

  if (key === 'Enter' && hasControl && selection.editor) {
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
  if (selection.editor) closeEditor();
  else if (target === $('search')) clearSearch();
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
  $('search').blur();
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
  while (!needsToken()) {
    if (document.hidden) {
      await new Promise(resolve => document.addEventListener('visibilitychange', resolve, {once: true}));
    }
    const {url} = currentMember;
    await update().catch(onUpdateError);
    // After a failover, the polls still show the previous member as up.
    if (currentMember.url !== url) await update().catch(onUpdateError);
    drawHeader();
    drawTimes();
    if (isOpen('cluster')) drawCluster();

    const woken = new Promise(resolve => {
      loop.wake = resolve;
    });
    await Promise.race([sleep(nextIntervalMs()), woken]);
  }
}

async function update() {
  if (!currentMember.status) await loadRights();
  if (currentMember.unavailableReason) await failOver('is unavailable', '/readyz');
  await pollMembers(isOpen('cluster'));
  updateRecent(); // not awaited, because it may take a long time
  updateElection();
  await takeSample(isOpen('cluster'));
  await updateMemberList();

  pollWhileBusy(latestWriteRate(), currentMember.status.revision);
  if (!loop.isTreeLoaded) {
    await loadTree();
    loop.isTreeLoaded = true;
  }
  watchWhileVisible();
  if (isOpen('keys')) await updateExpiry();
}

async function updateMemberList() {
  const isDue = Date.now() - loop.membersLoadedAtMs > memberListIntervalMs;
  const hasNewMember = members().some(({id}) => !addresses.has(id));
  if (!isDue && !hasNewMember) return;
  loop.membersLoadedAtMs = Date.now();
  await loadMemberTable();
}

async function onUpdateError(error) {
  const isBug = !error.silent && !error.status;
  if (isBug) reportError(error);
  if (!currentMember.status) setText($('source'), `Retrying: ${error.message}`);
  else if (error.silent) await failOver('is not responding', '/v1/status');
}

// failOver switches to a member that responds to a request for probePath. reason is the problem with the current one.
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
$('help-open').onclick = showHelp;
$('token-form').onsubmit = onTokenSubmit;
addEventListener('keydown', onKeyDown);
addEventListener('beforeunload', confirmLeaving);
addEventListener('hashchange', showView);
addEventListener('resize', redrawTree);
addEventListener('unauthorized', event => askForToken(event.detail));
document.addEventListener('visibilitychange', onVisibilityChange);

drawValue();
showView();
runLoop();
