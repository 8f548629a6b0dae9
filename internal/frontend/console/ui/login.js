// Logging in and out. The token changes only together with a reload, so that no data, dialog or request of one token
// is left when the page uses another one.

import {ask} from './dialog.js';
import {drafts, keepDraftsForReload} from './editor.js';
import {$, currentMember, el, removedViews, setText} from './lib.js';
import {otherMembers, removedIDs, removedMember} from './members.js';
import {showMessage} from './notice.js';
import {rights} from './rights.js';
import {interruptWatch} from './subscription.js';

const probeTimeoutMs = 7000;

const tokenInput = /** @type {HTMLInputElement} */ ($('token'));

// isLocked reports whether the page shows only the login form, until it is loaded again.
export const isLocked = () => document.body.classList.contains('locked');

/**
 * lock replaces everything with the login form, because the member has rejected a request.
 * @param {string | null} problem why the token was rejected, or null if there is no token
 */
export function lock(problem) {
  if (isLocked()) return;
  removeData();
  setText($('token-title'), 'This cluster requires a token');
  showLoginForm(problem ? `This token does not work: ${problem}.` : '');
  if (currentMember.url) leaveFor(currentMember.url);
}

// removeData takes everything that the token could read out of the document.
function removeData() {
  document.body.classList.add('locked');
  for (const dialog of document.querySelectorAll('dialog')) dialog.close();
  removedViews.append(...document.querySelectorAll('#keys-view, #cluster-view, #awaiting, #notice, #undone, dialog'));
  interruptWatch();
}

/**
 * showLoginForm shows the form instead of the views.
 * @param {string} error
 */
export function showLoginForm(error) {
  setText($('token-error'), error);
  if (!$('locked').hidden) return;
  $('locked').hidden = false;
  $('keys-view').hidden = true;
  $('cluster-view').hidden = true;
  tokenInput.focus();
}

// forgetLogin leaves only the login form.
function forgetLogin() {
  sessionStorage.removeItem('token');
  tokenInput.value = '';
  $('log-out').hidden = true;
  removeData();
  showLoginForm('');
}

/**
 * leaveFor opens the login form of another member. Each member's console has its own storage, so the token cannot
 * follow, and a logout there could not reach it.
 * @param {string} url
 */
function leaveFor(url) {
  addEventListener('pagehide', forgetLogin); // not at once, because the user may stay to save an edit
  location.assign(`${url}/#login`);
}

/**
 * isOwnConsoleUp reports whether the page can be loaded again. If the page has failed over, or its member is gone, it
 * leaves for another member instead, or says that there is none.
 * @returns {Promise<boolean>}
 */
async function isOwnConsoleUp() {
  const candidates = [[currentMember.id, currentMember.url], ...otherMembers()];
  for (const [id, url] of candidates) {
    const isRemoved = removedIDs.has(id) || (id !== 0 && id === removedMember());
    if (isRemoved || !(await responds(url))) continue;
    if (!url || url === location.origin) return true;
    leaveFor(url);
    return false;
  }
  showLoginForm('You are not logged in, and no member is responding. Try again later.');
  return false;
}

/**
 * responds reports whether a member is running. The mode no-cors also works if it refuses this page's origin.
 * @param {string} url
 * @returns {Promise<boolean>}
 */
async function responds(url) {
  const signal = AbortSignal.timeout(probeTimeoutMs);
  const response = await fetch(`${url}/ui/icon.svg`, {mode: 'no-cors', cache: 'no-store', signal}).catch(() => null);
  return !!response && (response.ok || response.type === 'opaque');
}

/** @param {SubmitEvent} event */
async function logIn(event) {
  event.preventDefault();
  const token = tokenInput.value.trim();
  if (currentMember.status && !(await isOwnConsoleUp())) return; // without a status, the page knows no other member
  sessionStorage.setItem('token', token);
  if (location.hash === '#login') window.history.replaceState(null, '', $('to-keys').getAttribute('href'));
  keepDraftsForReload();
  location.reload();
}

async function logOut() {
  if (drafts.size && !isLocked()) {
    const content = [el('p', {}, 'You have edits that are not saved. Logging out discards them.')];
    if ((await ask('Log out?', content, 'Keep editing', 'Log out')) !== 'Log out') return;
    drafts.clear();
  }
  forgetLogin();
  if (await isOwnConsoleUp()) location.reload();
}

// endLogin shows the login form after the user has revoked this page's token. The next login keeps the drafts.
export function endLogin() {
  forgetLogin();
  showLoginForm('Your token has been revoked.');
}

// dropIgnoredToken ends a login that has no effect: a cluster without tokens accepts any text, and the token
// anonymous has only the rights of every client. It needs the rights.
export function dropIgnoredToken() {
  if (rights.name !== 'anonymous' || !sessionStorage.getItem('token')) return;
  sessionStorage.removeItem('token');
  drawButtons();
  showMessage('You are not logged in: this page has the same rights as a client without a token.');
}

function drawButtons() {
  $('log-out').hidden = !sessionStorage.getItem('token');
  $('log-in').hidden = !$('log-out').hidden;
}

/**
 * onNoticeClick ends the login if this tab follows a link to the console of another member.
 * @param {MouseEvent} event
 */
function onNoticeClick({target, ctrlKey, metaKey, shiftKey}) {
  const opensOtherTab = ctrlKey || metaKey || shiftKey;
  const isOtherConsole = target instanceof HTMLAnchorElement && target.origin !== location.origin;
  if (isOtherConsole && !opensOtherTab) addEventListener('pagehide', forgetLogin);
}

/**
 * onPageShow keeps the Back button from bringing back the data of a login that a later page in this tab has ended.
 * @param {PageTransitionEvent} event
 */
function onPageShow({persisted}) {
  if (!persisted || !initialToken || sessionStorage.getItem('token') === initialToken) return;
  removeData();
  showLoginForm('');
}

// The address of the login form also ends an earlier login at this member, which a logout at another one cannot reach.
if (location.hash === '#login') sessionStorage.removeItem('token');
const initialToken = sessionStorage.getItem('token');

$('token-form').onsubmit = logIn;
$('log-out').onclick = logOut;
$('log-in').onclick = () => {
  if (currentMember.url) leaveFor(currentMember.url);
  else location.hash = 'login';
};
$('notice').onclick = onNoticeClick;
addEventListener('pageshow', onPageShow);
drawButtons();
