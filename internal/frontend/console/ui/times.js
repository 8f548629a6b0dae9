// When changes took place.

import {duration, el, setText} from './lib.js';

const ago = time => (time ? `${duration((Date.now() - new Date(time)) / 1000)} ago` : '');

// now is the time of a change that a watch has just reported. Only the history has the server's times.
export const now = () => new Date().toISOString();

// timeOf returns text such as "3 min ago", which drawTimes updates. It is empty if the time is unknown.
export function timeOf({time}) {
  const node = el('small', {}, ago(time));
  if (time) [node.dataset.time, node.title] = [time, new Date(time).toLocaleString()];
  return node;
}

export function drawTimes() {
  for (const node of document.querySelectorAll('[data-time]')) setText(node, ago(node.dataset.time));
}

const twoDigits = n => String(n).padStart(2, '0');
const dayOf = date => `${date.getFullYear()}-${twoDigits(date.getMonth() + 1)}-${twoDigits(date.getDate())}`;

// formatTime returns a local time for a list, such as "yesterday 17:42:05".
export function formatTime(time) {
  if (!time) return 'unknown';
  const date = new Date(time);
  const yesterday = new Date();
  yesterday.setDate(yesterday.getDate() - 1);
  const names = {[dayOf(new Date())]: 'today', [dayOf(yesterday)]: 'yesterday'};
  const clock = [date.getHours(), date.getMinutes(), date.getSeconds()].map(twoDigits).join(':');
  return `${names[dayOf(date)] ?? dayOf(date)} ${clock}`;
}

// localTime returns a local time for a sentence. It names the time zone, so that a wrong one is visible.
export function localTime(time) {
  if (!time) return 'an unknown time';
  const parts = new Intl.DateTimeFormat('en', {timeZoneName: 'short'}).formatToParts(new Date(time));
  return `${formatTime(time)} ${parts.find(part => part.type === 'timeZoneName').value}`;
}
