// The notice below the header. It shows a recent message, or otherwise why the page's data may be outdated.

import {$, currentMember, el, isOutcomeUnknown, isSilent} from './lib.js';
import {describeCluster, isUp, memberName, otherMembers, summarizeCluster} from './members.js';

const messageDurationMs = 10000;

let message = {text: '', className: '', shownUntilMs: 0};

// showMessage shows text for a few seconds.
export function showMessage(text, className = '') {
  message = {text, className, shownUntilMs: Date.now() + messageDurationMs};
  drawNotice();
}

// showFailure shows the error of a request that the user has made. For a write, it also shows the outcome.
export const showFailure = error => showMessage(describeError(error), 'trouble');

// describeError returns the sentence that showFailure shows.
export function describeError(error) {
  if (!error.isWrite) return `The request failed: ${error.message}.`;
  if (isOutcomeUnknown(error)) return `The change may or may not have been applied: ${error.message}.`;
  return `${error.outcome === 'applied' ? 'Partly applied' : 'Not applied'}: ${error.message}.`;
}

export function drawNotice() {
  if (!currentMember.status) return;
  const hasMessage = Date.now() < message.shownUntilMs;
  const text = hasMessage ? message.text : problemText();
  const notice = $('notice');
  notice.hidden = !text;
  notice.className = hasMessage ? message.className : 'trouble';
  const links = isSilent() || currentMember.unavailableReason ? consoleLinks() : [];
  const content = text + links.join();
  if (notice.dataset.text === content) return; // so that screen readers do not repeat it
  notice.dataset.text = content;
  notice.replaceChildren(text, ...links);
}

// problemText returns why the page's data may be outdated, or an empty string.
function problemText() {
  const name = memberName(currentMember.id);
  if (isSilent()) {
    return `Member ${name} is not responding. This page shows the last known data and keeps trying to reconnect. `;
  }
  if (currentMember.isOtherCluster) return 'The cluster has been replaced. Reload this page to see its data. ';
  const cluster = summarizeCluster();
  const isClusterViewOpen = !$('cluster-view').hidden;
  if (!cluster.leader && !isClusterViewOpen) return `${describeCluster(cluster).join('. ')} `;
  return currentMember.unavailableReason ? `Member ${name} is unavailable: ${currentMember.unavailableReason}. ` : '';
}

// consoleLinks returns links to the consoles of the other members that are up. If none seems to be, they may have
// stopped, or the member in use may be cut off from them, so it links to all of them and says so. If the member in use
// is silent, its last status is outdated, so any of the others may be up.
function consoleLinks() {
  const up = otherMembers().filter(([id]) => isSilent() || isUp(id));
  const intro = up.length > 0 ? 'Try ' : 'No other member is known to be up. If one is running, try ';
  return (up.length > 0 ? up : otherMembers()).flatMap(([id, url], i) => [
    i > 0 ? ' or ' : intro,
    el('a', {href: `${url}/${location.hash}`}, `member ${memberName(id)}`),
  ]);
}
