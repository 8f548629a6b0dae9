// The line below the selected key's name: its revision, version, size and expiry.

import {bytesOf} from './formats.js';
import {$, currentMember, el, formatDuration, formatNumber, formatSize, readEntries, setText} from './lib.js';
import {mayRead} from './rights.js';
import {selection} from './selection.js';

export function factsLine() {
  const line = el('p', {className: 'facts'}, ...entryFacts());
  if (selection.entry?.lease) line.append(el('span', {id: 'expires'}, describeExpiry(selection.entry)));
  if (currentMember.isStale) line.append(el('strong', {}, 'may be outdated'));
  return line;
}

// entryFacts returns the facts about the selected entry, or the reason there is no entry.
function entryFacts() {
  const {key, entry, history} = selection;
  if (entry === undefined) return ['Loading…'];
  if (!mayRead(key)) return ['Your token cannot read this key'];
  if (!entry && history.length) return [`Deleted at revision ${formatNumber(history[0].mod_revision)}`];
  if (!entry) return ['This key does not exist'];
  return [
    `Revision ${formatNumber(entry.mod_revision)}`,
    el('span', {}, entry.version === 1 ? 'written once' : `written ${formatNumber(entry.version)} times`),
    el('span', {}, formatSize(bytesOf(entry).length)),
  ];
}

// describeExpiry returns text such as "expires in 3 min".
export function describeExpiry({lease, expires}) {
  if (!lease) return 'never expires';
  if (!expires) return 'expires';
  const seconds = (new Date(expires) - Date.now()) / 1000;
  return `expires in ${formatDuration(seconds)}`;
}

// updateExpiry reads the key again, because the watch does not report that its lease was renewed.
export async function updateExpiry() {
  const {key, entry} = selection;
  if (!$('expires') || !entry?.lease) return;
  const [current] = await readEntries(key);
  if (selection.entry !== entry || current?.lease !== entry.lease) return; // the key has changed in the meantime
  entry.expires = current.expires;
  if ($('expires')) setText($('expires'), describeExpiry(entry));
}
