// When changes took place. The store numbers its revisions, but has no times, so this page notes when it first saw a
// revision.

import {duration, el, setText} from './lib.js';

const seen = []; // {revision, at}, oldest first
const most = 10000;

export function noteRevision(revision) {
  if (revision === seen.at(-1)?.revision) return;
  seen.push({revision, at: Date.now()});
  if (seen.length > most) seen.splice(1, most / 2);
}

function ago(revision) {
  // '' for changes from before this page was opened
  const i = seen.findLastIndex(point => point.revision < revision) + 1;
  return i && seen[i] ? `${duration((Date.now() - seen[i].at) / 1000)} ago` : '';
}

// timeOf returns a text such as "3 min ago", which drawTimes updates.
export function timeOf(revision) {
  const node = el('small', {}, ago(revision));
  node.dataset.revision = revision;
  return node;
}

export function drawTimes() {
  for (const node of document.querySelectorAll('[data-revision]')) setText(node, ago(+node.dataset.revision));
}
