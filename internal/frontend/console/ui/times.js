// When changes took place.

import {duration, el, setText} from './lib.js';

const ago = time => (time ? `${duration((Date.now() - new Date(time)) / 1000)} ago` : '');

// now is the time of a change that a watch has just reported. Only the history has the server's times.
export const now = () => new Date().toISOString();

// timeOf returns a text such as "3 min ago", which drawTimes updates. It is empty if the time is unknown.
export function timeOf({time}) {
  const node = el('small', {}, ago(time));
  if (time) [node.dataset.time, node.title] = [time, new Date(time).toLocaleString()];
  return node;
}

export function drawTimes() {
  for (const node of document.querySelectorAll('[data-time]')) setText(node, ago(node.dataset.time));
}
