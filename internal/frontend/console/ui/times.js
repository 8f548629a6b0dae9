// Formatting of the times at which changes took place.

import {el, formatDuration, setText} from './lib.js';

// formatAge returns text such as "3 min ago", or '' if the time is unknown.
function formatAge(time) {
  if (!time) return '';
  const ageSeconds = (Date.now() - new Date(time)) / 1000;
  return `${formatDuration(ageSeconds)} ago`;
}

// currentTime returns the time for a change that a watch has just reported. Only the history has the server's times.
export const currentTime = () => new Date().toISOString();

// ageElement returns an element with the age of an entry, which drawTimes updates. It is empty if the time is unknown.
export function ageElement({time}) {
  const node = el('small', {}, formatAge(time));
  if (time) {
    node.dataset.time = time;
    node.title = new Date(time).toLocaleString();
  }
  return node;
}

// drawTimes updates the elements that ageElement has returned.
export function drawTimes() {
  for (const node of document.querySelectorAll('[data-time]')) setText(node, formatAge(node.dataset.time));
}

const twoDigits = n => String(n).padStart(2, '0');
const dayOf = date => `${date.getFullYear()}-${twoDigits(date.getMonth() + 1)}-${twoDigits(date.getDate())}`;

// formatTime returns a local time for a list, such as "yesterday 17:42:05".
export function formatTime(time) {
  if (!time) return 'unknown';
  const date = new Date(time);
  const yesterday = new Date();
  yesterday.setDate(yesterday.getDate() - 1);
  const dayNames = {[dayOf(new Date())]: 'today', [dayOf(yesterday)]: 'yesterday'};
  const clock = [date.getHours(), date.getMinutes(), date.getSeconds()].map(twoDigits).join(':');
  return `${dayNames[dayOf(date)] ?? dayOf(date)} ${clock}`;
}

// localTime returns a local time for a sentence. It names the time zone, so that a wrong one is visible.
export function localTime(time) {
  if (!time) return 'an unknown time';
  const parts = new Intl.DateTimeFormat('en', {timeZoneName: 'short'}).formatToParts(new Date(time));
  const zone = parts.find(part => part.type === 'timeZoneName').value;
  return `${formatTime(time)} ${zone}`;
}
