// Logging in and out. The token changes only together with a reload, so that no data, dialog or request of one token
// is left when the page uses another one.
//
// A login passes only from a live page to the page that directly replaces it, as in a reload. Any other page cannot
// tell whether the user has logged out since, because each address has its own storage. So it ends the login.

import {ask} from './dialog.js';
import {drafts, keepDraftsForReload} from './editor.js';
import {$, currentMember, el, removedViews, setText} from './lib.js';
import {otherMembers, removedIDs, removedMember} from './members.js';
import {showMessage} from './notice.js';
import {rights} from './rights.js';
import {interruptWatch} from './subscription.js';

const probeTimeoutMs = 7000;

const interruption = 'Your login has ended, because this tab has left the page or could not reload it. Log in again.';

// explanations says why the page begins with the login form. The address has the reason, and optionally the view to
// show after the next login, as in #login/moved/keys/config.
const explanations = new Map([
  ['interrupted', interruption],
  ['moved', 'The previous member is unavailable, and a login applies to only one member. Enter your token again.'],
  ['rejected', 'Your token does not work, and the previous member is unavailable. Log in with another token.'],
]);

// After a logout, the address has the reason "out". It does not lock the page, because some keys may be public.
const followsLogout = location.hash.split('/', 2).join('/') === '#login/out';

const tokenInput = /** @type {HTMLInputElement} */ ($('token'));

const isLoginAddress = () => location.hash.split('/')[0] === '#login';

// isLocked reports whether the page shows only the login form, until it is loaded again.
export const isLocked = () => document.body.classList.contains('locked');

/**
 * lock replaces everything with the login form, because the member has rejected a request.
 * @param {string | null} problem why the token was rejected, or null if there is no token
 */
export function lock(problem) {
  if (isLocked()) return;
  setText($('token-title'), 'This cluster requires a token');
  endLogin(problem ? `This token does not work: ${problem}.` : '');
  if (currentMember.url) isOwnConsoleUp(problem ? '#login/rejected' : '#login');
}

// removeData takes everything that the token could read out of the document.
function removeData() {
  document.body.classList.add('locked');
  for (const dialog of document.querySelectorAll('dialog')) dialog.close();
  removedViews.append(...document.querySelectorAll('#keys-view, #cluster-view, #awaiting, #notice, #undone, dialog'));
  $('waiting').hidden = true;
  interruptWatch();
}

/**
 * showLoginForm shows the form instead of the views.
 * @param {string} error
 */
export function showLoginForm(error) {
  setText($('token-error'), error || (followsLogout ? 'You have logged out.' : ''));
  if (!$('locked').hidden) return;
  $('locked').hidden = false;
  $('keys-view').hidden = true;
  $('cluster-view').hidden = true;
  tokenInput.focus();
}

/**
 * endLogin leaves only the login form. The next login keeps the drafts.
 * @param {string} explanation
 */
export function endLogin(explanation) {
  sessionStorage.removeItem('token');
  $('log-out').hidden = true;
  removeData();
  showLoginForm(explanation);
}

/**
 * isOwnConsoleUp reports whether the page can be loaded again. If its member is gone, or has not recovered since a
 * failover, it opens the login form of another member instead, or says that there is none. The token cannot follow, and
 * a logout there could not reach it, so it is removed.
 * @param {string} formHash the fragment of that form's address
 * @returns {Promise<boolean>}
 */
async function isOwnConsoleUp(formHash) {
  if (currentMember.url && !removedMember() && (await responds('/readyz'))) return true;
  const candidates = [[currentMember.id, currentMember.url], ...otherMembers()];
  for (const [id, url] of candidates) {
    const isRemoved = removedIDs.has(id) || (id !== 0 && id === removedMember());
    if (isRemoved || !(await responds(`${url}/ui/icon.svg`))) continue;
    if (!url || url === location.origin) return true;
    sessionStorage.removeItem('token');
    location.assign(`${url}/${formHash}`);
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
  const response = await fetch(url, {mode: 'no-cors', cache: 'no-store', signal}).catch(() => null);
  return !!response && (response.ok || response.type === 'opaque');
}

/** @param {SubmitEvent} event */
async function logIn(event) {
  event.preventDefault();
  const token = tokenInput.value.trim();
  // Without a status, the page knows no other member.
  if (currentMember.status && !(await isOwnConsoleUp('#login/moved'))) return;
  removeData(); // so that a late response to an earlier request cannot end the new login
  sessionStorage.setItem('token', token);
  if (isLoginAddress()) window.history.replaceState(null, '', $('to-keys').getAttribute('href'));
  keepDraftsForReload();
  location.reload();
}

async function logOut() {
  if (drafts.size && !isLocked()) {
    const content = [el('p', {}, 'You have edits that are not saved. Logging out discards them.')];
    if ((await ask('Log out?', content, 'Keep editing', 'Log out')) !== 'Log out') return;
    drafts.clear();
  }
  tokenInput.value = '';
  endLogin('You have logged out.');
  if (await isOwnConsoleUp('#login/out')) reloadWithReason('out');
}

/**
 * reloadWithReason loads the same view again, and tells the new page why the login has ended.
 * @param {string} reason
 */
function reloadWithReason(reason) {
  window.history.replaceState(null, '', `#login/${reason}/${location.hash.slice(1) || 'keys'}`);
  location.reload();
}

// dropIgnoredToken ends a login that has no effect: a cluster without tokens accepts any text, and the token
// anonymous has only the rights of every client. It needs the rights.
export function dropIgnoredToken() {
  if (isLocked() || rights.name !== 'anonymous' || !sessionStorage.getItem('token')) return;
  sessionStorage.removeItem('token');
  drawButtons();
  showMessage('You are not logged in: this page has the same rights as a client without a token.');
}

function drawButtons() {
  $('log-out').hidden = !sessionStorage.getItem('token');
  $('log-in').hidden = !$('log-out').hidden;
}

/**
 * onNoticeClick opens the console of another member in another tab if there are unsaved edits.
 * @param {MouseEvent} event
 */
function onNoticeClick({target}) {
  if (target instanceof HTMLAnchorElement) target.target = drafts.size ? '_blank' : '';
}

const hasHadLogin = () => !!(initialToken || sessionStorage.getItem('token'));

// onPageHide removes what a page from the back/forward cache must not show, even for a moment. It also tells the next
// page at this address until when the login was live.
function onPageHide() {
  tokenInput.value = '';
  if (sessionStorage.getItem('token')) sessionStorage.setItem('hiddenAtMs', String(Date.now()));
  if (hasHadLogin()) removeData();
}

/**
 * onPageShow replaces a page from the back/forward cache if it has had a login, because its memory still has values.
 * @param {PageTransitionEvent} event
 */
function onPageShow({persisted}) {
  if (!persisted || !hasHadLogin()) return;
  sessionStorage.removeItem('token');
  drafts.clear();
  reloadWithReason('interrupted');
}

// replacesLivePage reports whether the previous page with the login was hidden after this page was requested. If the
// tab has shown anything in between, even the browser's error page, the request has come later. A page that has
// crashed, or that was copied to another tab, has left no time at all.
//
// The start of the navigation would not do, because Firefox keeps that of the failed attempt after its error page.
function replacesLivePage() {
  const [navigation] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType('navigation'));
  const hiddenForMs = Date.now() - Number(sessionStorage.getItem('hiddenAtMs'));
  return hiddenForMs >= 0 && hiddenForMs < performance.now() - navigation?.fetchStart;
}

// takeReason removes the reason for the login form from the address, and returns it, or '' if there is none.
function takeReason() {
  const [, reason, ...view] = location.hash.split('/');
  if (!isLoginAddress() || !reason) return '';
  window.history.replaceState(null, '', `#${view.join('/') || 'login'}`);
  return reason;
}

// start ends a login that this page must not continue, before the first request.
function start() {
  const isInterrupted = !!sessionStorage.getItem('token') && !replacesLivePage();
  sessionStorage.removeItem('hiddenAtMs');
  const explanation = explanations.get(takeReason());
  if (explanation || isInterrupted) endLogin(explanation ?? interruption);
}

start();
const initialToken = sessionStorage.getItem('token');

$('token-form').onsubmit = logIn;
$('log-out').onclick = logOut;
$('log-in').onclick = async () => {
  if (!currentMember.url || (await isOwnConsoleUp('#login'))) location.hash = 'login';
};
$('notice').onclick = onNoticeClick;
addEventListener('pagehide', onPageHide);
addEventListener('pageshow', onPageShow);
// Chromium may load the page in advance, while the user is still typing its address. start has then ended the login
// only in a copy of the storage, which the browser discards when it shows the page.
document.addEventListener('prerenderingchange', () => sessionStorage.removeItem('token'));
drawButtons();
