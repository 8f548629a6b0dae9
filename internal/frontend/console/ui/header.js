// The page's header and title: which member the data comes from, and whether it is current.

import {drawLogo} from './cluster.js';
import {$, currentMember, formatDuration, formatNumber, isSilent, secondsSinceResponse, setText} from './lib.js';
import {hasLostContact, memberName, removedMember, summarizeCluster} from './members.js';
import {drawNotice} from './notice.js';
import {isReadOnly, scopes} from './rights.js';
import {selection} from './selection.js';
import {drawValue} from './value.js';

// drawHeader updates the header, the title and the notice, and decides whether the data counts as outdated.
export function drawHeader() {
  if (!currentMember.status) return;
  drawLogo();
  updateStaleness();
  document.body.classList.toggle('outdated', hasLostContact());
  document.body.classList.toggle('unused', currentMember.status.revision < 2); // nothing was ever written
  document.title = pageTitle();
  setText($('source'), sourceText());
  $('source').className = currentMember.isStale ? 'trouble' : '';
  $('new-key').hidden = isReadOnly();
  $('import').hidden = isReadOnly();
  $('export').hidden = !scopes.length;
  for (const button of document.querySelectorAll('.needs-contact')) button.disabled = hasLostContact();
  drawNotice();
}

// updateStaleness decides whether the member's data may be outdated. The right pane shows this, too.
function updateStaleness() {
  const {unavailableReason, isOtherCluster, watchState} = currentMember;
  const isUnavailable = hasLostContact() || !summarizeCluster().leader || !!unavailableReason;
  const isStale = isUnavailable || isOtherCluster || watchState === 'broken';
  if (isStale === currentMember.isStale) return;
  currentMember.isStale = isStale;
  if (!selection.editor) drawValue();
}

function pageTitle() {
  if (removedMember()) return 'Removed – Pontoon';
  if (isSilent()) return 'No response – Pontoon';
  return currentMember.isStale ? 'Unavailable – Pontoon' : 'Pontoon';
}

function freshness() {
  if (currentMember.isStale) return 'May be outdated,';
  return currentMember.watchState === 'working' ? 'Live' : 'Loaded';
}

function sourceText() {
  if (removedMember()) return `Member ${memberName(removedMember())} was removed`;
  if (isSilent()) return `No response for ${formatDuration(secondsSinceResponse())}`;
  const access = isReadOnly() ? ', read only' : '';
  const revision = formatNumber(currentMember.status.revision);
  return `${freshness()} from member ${memberName(currentMember.id)}, revision ${revision}${access}`;
}
