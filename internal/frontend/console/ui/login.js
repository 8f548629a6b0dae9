// Logging in and out. The token changes only together with a reload, so that no data, dialog or request of one token
// is left when the page uses another one.

import {ask} from './dialog.js';
import {drafts, keepDraftsForReload} from './editor.js';
import {$, currentMember, el, setText} from './lib.js';
import {interruptWatch} from './subscription.js';

const tokenInput = /** @type {HTMLInputElement} */ ($('token'));

// isLocked reports whether the page shows only the login form, until it is loaded again.
export const isLocked = () => document.body.classList.contains('locked');

/**
 * lock replaces everything with the login form, because the member has rejected a request.
 * @param {string | null} problem why the token was rejected, or null if there is no token
 */
export function lock(problem) {
  if (isLocked()) return;
  hideData();
  setText($('token-title'), 'This cluster requires a token');
  showLoginForm(problem ? `This token does not work: ${problem}.` : '');
  moveToCurrentMember();
}

function hideData() {
  document.body.classList.add('locked');
  for (const dialog of document.querySelectorAll('dialog')) dialog.close();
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

// moveToCurrentMember opens the login form of the member that the page has failed over to, because a reload would ask
// the failed one. It reports whether it did. Each member's console has its own storage, so the token cannot follow.
function moveToCurrentMember() {
  if (currentMember.url) location.assign(`${currentMember.url}/#login`);
  return !!currentMember.url;
}

/** @param {SubmitEvent} event */
function logIn(event) {
  event.preventDefault();
  if (moveToCurrentMember()) return;
  sessionStorage.setItem('token', tokenInput.value.trim());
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
  sessionStorage.removeItem('token');
  hideData();
  showLoginForm('');
  if (!moveToCurrentMember()) location.reload();
}

// The address of the login form also ends an earlier login at this member, which a logout at another one cannot reach.
if (location.hash === '#login') sessionStorage.removeItem('token');

$('token-form').onsubmit = logIn;
$('log-out').onclick = logOut;
$('log-out').hidden = !sessionStorage.getItem('token');
$('log-in').hidden = !$('log-out').hidden;
$('log-in').onclick = () => {
  if (!moveToCurrentMember()) location.hash = 'login';
};
