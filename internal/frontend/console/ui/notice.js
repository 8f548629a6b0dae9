// The notice below the header. It shows a recent message, or otherwise why the page's data may be outdated.

import {$, currentMember, describeError, el} from './lib.js';
import {
  describeCluster,
  describeLostContact,
  hasLostContact,
  isUp,
  memberName,
  otherMembers,
  removedMember,
  summarizeCluster,
} from './members.js';

const messageDurationMs = 10000;

let message = {text: '', className: '', shownUntilMs: 0};

// showMessage shows text for a few seconds.
export function showMessage(text, className = '') {
  message = {text, className, shownUntilMs: Date.now() + messageDurationMs};
  drawNotice();
}

// showFailure shows the error of a request that the user has made.
export const showFailure = error => showMessage(describeError(error), 'trouble');

// attempt runs something that the user has asked for, and shows its error instead of the previous message.
export function attempt(action) {
  showMessage('');
  return action().catch(showFailure);
}

export function drawNotice() {
  if (!currentMember.status) return;
  const recentText = Date.now() < message.shownUntilMs ? message.text : '';
  // A message may have become false since the page lost contact, so it is shown only if it reports a failure.
  const ownText = hasLostContact() && !message.className ? '' : recentText;
  const needsLinks = hasLostContact() || !!currentMember.unavailableReason;
  const problem = needsLinks || !ownText ? problemText() : '';
  const text = [ownText, problem].filter(Boolean).join(' ');
  const links = needsLinks ? consoleLinks() : [];

  const notice = $('notice');
  notice.hidden = !text;
  notice.className = problem ? 'trouble' : message.className;
  const content = text + links.join();
  if (notice.dataset.text === content) return; // so that screen readers do not repeat it
  notice.dataset.text = content;
  notice.replaceChildren(text, ...links);
}

// problemText returns why the page's data may be outdated, or an empty string.
function problemText() {
  const name = memberName(currentMember.id);
  if (hasLostContact()) return describeLostContact().join('. ');
  if (currentMember.isOtherCluster) return 'The cluster has been replaced. Reload this page to see its data.';
  const cluster = summarizeCluster();
  const isClusterViewOpen = !$('cluster-view').hidden;
  if (!cluster.leader && !isClusterViewOpen) return describeCluster(cluster).join('. ');
  return currentMember.unavailableReason ? `Member ${name} is unavailable: ${currentMember.unavailableReason}.` : '';
}

// consoleLinks returns links to the consoles of the other members that are up. If none seems to be, they may have
// stopped, or the member in use may be cut off from them, so it links to all of them and says so. If the page has lost
// contact, its last status is outdated, so any of the others may be up.
function consoleLinks() {
  const others = otherMembers().filter(([id]) => id !== removedMember());
  const removedOther = removedMember() && removedMember() !== currentMember.id;
  if (removedOther) others.unshift([currentMember.id, currentMember.url]);
  const up = others.filter(([id]) => hasLostContact() || isUp(id));
  // A login does not follow the link, so the other console has to say why it asks again; see login.js.
  const hash = sessionStorage.getItem('token') ? `#login/moved/${location.hash.slice(1)}` : location.hash;
  const intro = up.length > 0 ? ' Try ' : ' No other member is known to be up. If one is running, try ';
  return (up.length > 0 ? up : others).flatMap(([id, url], i) => [
    i > 0 ? ' or ' : intro,
    el('a', {href: `${url}/${hash}`}, `member ${memberName(id)}`),
  ]);
}
