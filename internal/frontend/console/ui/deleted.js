// Recently deleted keys. The page loads them from the history when the user opens the list, and then keeps them up to date.

import {$, el, home, keyOf, keyPath, keyText, list} from './lib.js';
import {learnRights, scopes} from './rights.js';
import {now, timeOf} from './times.js';

const most = 20;
let deleted = null; // key → {time}, latest first; null until loaded
let matches = () => true; // the current search

$('deleted').ontoggle = () => {
  if (!$('deleted').open || deleted) return;
  load().catch(error => {
    deleted = null; // opening the list again retries
    home.onRefusal(error);
  });
};

async function load() {
  deleted = new Map();
  await learnRights(); // the user may have opened the list before the rights were loaded
  const lists = []; // one after another, because a member allows only a few such reads at a time
  for (const prefix of scopes.slice(0, 100)) lists.push(await list({prefix, history: 1000, events: 'delete'}));
  const changes = lists.flatMap(({items}) => items).sort((a, b) => a.mod_revision - b.mod_revision),
    found = new Map(changes.map(item => [keyOf(item), item])),
    latest = [...found].sort((a, b) => b[1].mod_revision - a[1].mod_revision).slice(0, most);
  const exists = await Promise.all(latest.map(([key]) => list({start: key, end: `${key}\0`, count: true})));
  deleted = new Map([...latest.filter((_, i) => !exists[i].count), ...deleted]);
  drawDeleted();
}

export function noteDeletion(key, gone) {
  if (!deleted || (!gone && !deleted.has(key))) return;
  deleted.delete(key);
  if (gone) deleted = new Map([[key, {time: now()}], ...deleted].slice(0, most));
  drawDeleted();
}

export function searchDeleted(matching = () => true) {
  matches = matching;
  drawDeleted();
}

function drawDeleted() {
  if (!$('deleted').open || !deleted) return;
  const found = [...deleted].filter(([key]) => matches(key)),
    rows = found.map(([key, change]) =>
      el('a', {href: `#keys/${keyPath(key)}`}, el('span', {}, keyText(key)), timeOf(change)),
    );
  $('deleted').lastElementChild.replaceChildren(...(rows.length ? rows : [el('p', {className: 'quiet'}, 'None')]));
}
