// Recently deleted keys. The page loads them from the history when the user opens the list, and then keeps them up to date.

import {$, el, home, keyOf, keyPath, keyText, list, query, watch} from './lib.js';
import {scopes} from './rights.js';
import {timeOf} from './times.js';

const most = 20;
const searched = 20000; // revisions
let deleted = null; // key → revision, latest first; null: not loaded
let matches = () => true; // the current search

$('deleted').ontoggle = () => {
  if ($('deleted').open && !deleted) load().catch(home.onRefusal);
};

async function load() {
  const found = new Map(),
    stop = new AbortController(),
    {revision, compact_revision} = home.status,
    from = Math.max(compact_revision, revision - searched) + 1,
    prefixes = scopes.slice(0, 100).map(prefix => query({prefix}));
  const receive = message => {
    for (const {entry} of message.events || []) found.set(keyOf(entry), message.revision);
    if (message.revision >= revision) stop.abort(); // the rest is new
  };
  deleted = new Map();
  await watch(`${prefixes.join('&')}&events=delete&from=${from}&progress=100ms`, stop.signal, receive).catch(() => {});
  const latest = [...found].sort((a, b) => b[1] - a[1]).slice(0, most);
  const exists = await Promise.all(latest.map(([key]) => list({start: key, end: `${key}\0`, count: true})));
  deleted = new Map([...latest.filter((_, i) => !exists[i].count), ...deleted]);
  drawDeleted();
}

export function noteDeletion(key, gone, revision) {
  if (!deleted || (!gone && !deleted.has(key))) return;
  deleted.delete(key);
  if (gone) deleted = new Map([[key, revision], ...deleted].slice(0, most));
  drawDeleted();
}

export function searchDeleted(matching = () => true) {
  matches = matching;
  drawDeleted();
}

function drawDeleted() {
  if (!$('deleted').open || !deleted) return;
  const found = [...deleted].filter(([key]) => matches(key)),
    rows = found.map(([key, revision]) =>
      el('a', {href: `#keys/${keyPath(key)}`}, el('span', {}, keyText(key)), timeOf(revision)),
    );
  $('deleted').lastElementChild.replaceChildren(...(rows.length ? rows : [el('p', {className: 'quiet'}, 'None')]));
}
