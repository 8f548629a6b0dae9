// The tree of keys. For each open folder, the page holds all names in the order of the store, but creates DOM nodes only
// for visible rows. The text next to a name (a value or a count) is loaded when the row becomes visible.

import {openFolder} from './folder.js';
import {
  $,
  el,
  entries,
  example,
  home,
  keyOf,
  keyPath,
  keyText,
  list,
  narrow,
  number,
  parentsOf,
  pause,
  plural,
  query,
  setText,
  toKey,
  watch,
} from './lib.js';
import {exampleKey, mayRead, scopeOf, scopes, scopeText, seesAll} from './rights.js';

// What the tree needs of value.js: changedShown, showAgain, shown and summary. app.js fills it in, because
// value.js imports this module.
export const valuePane = {};

const most = 100000; // names per folder, and names that the search looks through
const folders = new Map(); // prefix → {prefix, flat, ids, revision, cut, late}; late: changes while it was loading
const opened = new Set();
const beside = new Map(); // row ID → {text, count, revision, old, at}; at: when it last changed on screen
const slots = [];
const tree = {
  found: null, // the result of the search, as a flat folder
  names: null,
  cursor: '',
  revision: 0,
  counted: 0,
  stop: null,
  terms: '',
  busyUntil: 0,
  asked: 0,
  later: 0,
  drawing: false,
  due: Infinity,
  timer: 0,
};

const rowHeight = () => (narrow.matches ? 44 : 30);
const top = () => tree.found || folders.get('');
const isFolder = (folder, id) => !folder.flat && id !== folder.prefix && (id.endsWith('/') || folder.scopes);

// ---- Names and rows.

function place(ids, id) {
  // index of id, or where to insert it
  let low = 0,
    high = ids.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (ids[middle] < id) low = middle + 1;
    else high = middle;
  }
  return low;
}

function childOf(folder, key) {
  if (folder.flat) return key;
  return (folder.scopes ? scopeOf(key) : key.slice(0, key.indexOf('/', folder.prefix.length) + 1)) || key;
}

function openIn(folder) {
  // the open folders directly in this one, in order
  if (folder.flat) return [];
  return [...opened]
    .filter(
      id =>
        id !== folder.prefix &&
        folders.has(id) &&
        parentOf(id) === folder.prefix &&
        folder.ids[place(folder.ids, id)] === id,
    )
    .sort()
    .map(id => folders.get(id));
}

// foldersOf returns the folders that contain a key, outermost first. If the token cannot read all keys, the prefixes that
// it can read are the folders at the top.
function foldersOf(key) {
  const scope = scopeOf(key) || '';
  return ['', ...(scope && [scope]), ...parentsOf(key).filter(prefix => prefix.length > scope.length)];
}

const parentOf = id => foldersOf(id).findLast(prefix => prefix !== id);
const countRows = folder => openIn(folder).reduce((sum, inner) => sum + countRows(inner), folder.ids.length);

function rowAt(index, folder = top(), depth = 0) {
  for (const inner of openIn(folder)) {
    const at = place(folder.ids, inner.prefix),
      inside = countRows(inner);
    if (index <= at) break;
    if (index <= at + inside) return rowAt(index - at - 1, inner, depth + 1);
    index -= inside;
  }
  const id = folder.ids[index];
  return id === undefined ? null : {id, folder: isFolder(folder, id), parent: folder.prefix, flat: folder.flat, depth};
}

function indexOf(id, folder = top()) {
  // index of the row, or of the one that would follow it
  const step = childOf(folder, id),
    inner = step !== id && opened.has(step) && folders.get(step);
  const before = openIn(folder)
    .filter(other => other.prefix < step)
    .reduce((sum, other) => sum + countRows(other), place(folder.ids, step));
  return inner ? before + 1 + indexOf(id, inner) : before;
}

// ---- Loading folders and applying changes.

async function load(prefix) {
  const old = folders.get(prefix),
    folder = {
      prefix,
      scopes: !prefix && !seesAll(),
      ids: old ? old.ids : [],
      revision: 0,
      cut: false,
      known: !!old,
      late: [],
      at: performance.now(),
    };
  folders.set(prefix, folder);
  if (folder.scopes) {
    Object.assign(folder, {ids: scopes, revision: home.status.revision, known: true, late: null});
    return redraw();
  }
  const ids = [],
    options = {prefix, keys: true, delimiter: '/', limit: 10000};
  for (let after; ; ) {
    const page = await list({...options, after});
    if (folder !== folders.get(prefix)) return; // the user has closed the folder
    ids.push(...[...page.items.map(keyOf), ...page.prefixes.map(toKey), ...(page.prefixes_b64 || []).map(atob)].sort());
    if (!old) folder.ids = ids;
    Object.assign(folder, {revision: page.revision, cut: page.next !== undefined});
    remember(prefix, {count: page.count, revision: page.revision});
    redraw();
    if (!page.next || ids.length >= most) break;
    after = page.next;
  }
  const late = folder.late;
  Object.assign(folder, {ids, known: true, late: null});
  for (const change of late) applyTo(folder, ...change);
  rewatch();
}

function applyTo(folder, key, gone, revision) {
  if (folder.late) return void folder.late.push([key, gone, revision]);
  if (revision <= folder.revision) return;
  const id = childOf(folder, key),
    at = place(folder.ids, id),
    known = folder.ids[at] === id;
  if (gone && known && id === key) folder.ids.splice(at, 1);
  if (!gone && !known && !(folder.cut && at === folder.ids.length)) folder.ids.splice(at, 0, id);
}

function apply({type, entry}, revision) {
  const key = keyOf(entry),
    gone = type === 'delete',
    born = entry.version === 1,
    parents = foldersOf(key),
    at = performance.now();
  if (gone || born) {
    tree.counted = revision; // revision of the last change of any count
    const found = tree.found?.matches(key) && tree.found;
    for (const folder of [...parents.map(prefix => folders.get(prefix)), tree.names, found])
      if (folder) applyTo(folder, key, gone, revision);
    for (const id of parents) if (beside.has(id)) Object.assign(beside.get(id), {old: true, changed: revision});
  }
  for (const id of parents) if (beside.has(id)) beside.get(id).at = at;
  if (gone) beside.delete(key);
  else if (tree.found || folders.has(parentOf(key)) || beside.has(key))
    remember(key, {text: valuePane.summary(entry), revision, at});
  if (key === valuePane.shown.key) valuePane.changedShown(type, entry);
  tree.later ||= setTimeout(() => {
    tree.later = 0;
    redraw();
  }, 100); // redraw rarely, so that scrolling stays smooth
}

function remember(id, facts) {
  const known = beside.get(id);
  if (known && facts.revision < known.revision) return void (known.old = known.revision < known.changed);
  if (known?.count >= 0 && known.count !== facts.count) facts.at ??= performance.now();
  const changed = known ? known.changed : facts.count >= 0 && tree.counted;
  beside.set(id, {...known, old: facts.revision < changed, ...facts}); // old: there is a newer change
}

// ---- Watching. Normally the page watches the whole store, so that it can also highlight closed folders.
// Above 100 changes per second, it watches only what is open, and polls the rest every two seconds.

const isBusy = () => performance.now() < tree.busyUntil;

function termsOf(folder) {
  // the folder itself if all folders in it are open, otherwise only the open ones
  const inner = openIn(folder),
    shut = folder.ids.filter(id => isFolder(folder, id)).length > inner.length;
  return shut || folder.late || folder.scopes ? inner.flatMap(termsOf) : [folder.prefix];
}

function terms() {
  if (!isBusy() && scopes.length <= 100) return scopes.map(prefix => query({prefix})).join('&');
  const prefixes = termsOf(top()),
    seen = slots.filter(slot => !slot.hidden && !slot.data.folder).map(slot => slot.data.id);
  const keys = [valuePane.shown.key, ...seen].filter(
    key => key && mayRead(key) && !prefixes.some(p => key.startsWith(p)),
  );
  const all = [...new Set(keys)].map(key => ({key})).concat(prefixes.map(prefix => ({prefix})));
  return all.slice(0, 100).map(query).sort().join('&') || 'key=%00';
}

export function rewatch() {
  // restarts the watch if other keys must be watched now
  if (tree.stop && terms() !== tree.terms) tree.stop.abort();
}

export async function follow() {
  // while the page is visible
  if (tree.stop || !folders.size || !scopes.length) return;
  while (!document.hidden) {
    const stop = (tree.stop = new AbortController());
    tree.terms = terms();
    if (isBusy()) for (const known of beside.values()) known.old = true;
    redraw();
    await watch(`${tree.terms}&from=${tree.revision + 1}&progress=5s`, stop.signal, receive).catch(
      error => error.code === 'revision_compacted' && begin().then(valuePane.showAgain, () => {}),
    );
    if (!stop.signal.aborted) await pause(500);
  }
  tree.stop = null;
}

export const unfollow = () => tree.stop?.abort();

function receive({revision, events = [], compacted}) {
  if (compacted) return; // the next watch fails with revision_compacted, and everything is loaded again
  for (const event of events) apply(event, revision);
  tree.revision = revision;
}

// ready resolves when the first folders are loaded. What is read after that is at least as new as the start of the watch,
// so no change is missed.
let begun;
export const ready = new Promise(done => {
  begun = done;
});

export async function begin() {
  // also after the history that the watch needs was deleted
  tree.names = null;
  if (!seesAll()) for (const scope of scopes.slice(0, 5)) opened.add(scope);
  await Promise.all(['', ...opened].map(prefix => load(prefix)));
  tree.revision = Math.min(...[...folders.values()].map(folder => folder.revision));
  beside.forEach(known => {
    known.old = true;
  });
  begun();
}

export function pace(changes, revision) {
  // called once per second with the number of changes and the current revision
  const now = performance.now();
  if (changes > 100) tree.busyUntil = now + 10000;
  if (isBusy() && tree.names) tree.names.outdated = true;
  rewatch();
  if (!isBusy() || !changes || now - tree.asked < 1900) return;
  tree.asked = now;
  const watched = termsOf(top());
  for (const known of beside.values()) if (known.count !== undefined && known.revision < revision) known.old = true;
  for (const folder of ['', ...opened].map(prefix => folders.get(prefix))) {
    const due = folder && !folder.late && now - folder.at > 2000 + folder.ids.length;
    if (due && !watched.some(prefix => folder.prefix.startsWith(prefix))) load(folder.prefix).catch(() => {});
  }
  redraw();
}

// ---- Drawing.

export function redraw() {
  // at most once per frame
  if (tree.drawing || document.hidden) return;
  tree.drawing = true;
  requestAnimationFrame(draw);
}

function draw() {
  tree.drawing = false;
  const folder = top(),
    height = rowHeight(),
    box = $('list');
  if (!folder) return;
  const rows = countRows(folder),
    cursor = indexOf(tree.cursor);
  $('empty').hidden = rows > 0 || !folder.known;
  box.hidden = !$('empty').hidden;
  if (box.hidden) drawEmpty();
  while (slots.length < Math.ceil(box.clientHeight / height) + 1) slots.push(box.appendChild(newSlot()));
  $('height').style.height = `${rows * height}px`;
  const first = Math.floor(box.scrollTop / height);
  for (let i = first; i < first + slots.length; i++)
    fill(slots[i % slots.length], i < rows ? rowAt(i) : null, i, height, cursor);
  box.setAttribute('aria-activedescendant', `row-${cursor}`);
  drawCount();
  ask(slots.some(slot => !slot.hidden && !beside.has(slot.data.id)) ? 50 : 1000);
}

function drawCount() {
  const {found} = tree,
    count = beside.get('')?.count;
  if (found && !found.known) return setText($('count'), 'Searching…');
  if (count === undefined || !scopes.length) return;
  const total = plural(count, 'key'),
    cut = top().cut ? `, the first ${number(most)} are ${found ? 'searched' : 'shown'}` : '',
    keys = (found ? `${number(found.ids.length)} of ${total}` : total) + cut;
  setText($('count'), found || seesAll() ? keys : `${scopeText()}: ${keys}`);
}

function newSlot() {
  const slot = el(
    'div',
    {className: 'row', role: 'treeitem'},
    el('span', {className: 'name'}),
    el('span', {className: 'peek'}),
    el('button', {className: 'menu', tabIndex: -1, ariaLabel: 'Export or delete this folder'}, '⋯'),
  );
  slot.lastChild.onclick = event => {
    event.stopPropagation();
    openFolder(slot.data.id).catch(home.onRefusal);
  };
  slot.onclick = () => {
    tree.cursor = slot.data.id;
    choose(slot.data);
  };
  return slot;
}

function fill(slot, row, index, height, cursor) {
  slot.hidden = !row;
  if (!row) return;
  const {id, depth} = row,
    known = beside.get(id),
    [name, peek] = slot.children,
    at = known?.at ?? -1e9;
  Object.assign(slot, {
    id: `row-${index}`,
    ariaLevel: depth + 1,
    ariaPosInSet: index + 1,
    ariaSelected: String(index === cursor),
    ariaExpanded: row.folder ? String(opened.has(id)) : null,
  });
  slot.style.transform = `translateY(${index * height}px)`;
  name.style.paddingLeft = `${depth * 18 + 36}px`;
  slot.classList.toggle('folder', row.folder);
  slot.classList.toggle('shown', !row.folder && id === valuePane.shown.key);
  setText(name, keyText(row.flat ? id : id.slice(row.parent.lastIndexOf('/') + 1)) || '(the folder itself)');
  setText(peek, row.folder ? folderText(id) : known?.text || '');
  if (slot.data?.id !== id || at - slot.at > 500) {
    // do not restart the animation for keys that change all the time
    light(slot, performance.now() - at, row.folder && peek);
    slot.at = at;
  }
  slot.data = row;
}

function folderText(id) {
  const count = beside.get(id)?.count,
    folder = opened.has(id) && folders.get(id);
  return count === undefined
    ? ''
    : plural(count, 'key') + (folder?.cut ? `, the first ${number(folder.ids.length)} shown` : '');
}

export function light(node, age = 0, count) {
  // highlights a recent change and fades out; for folders, only the count
  node.light?.cancel();
  node.light =
    age > 1500
      ? null
      : count
        ? count.animate({color: ['var(--accent)', 'var(--quiet)']}, 1500)
        : node.animate({backgroundColor: ['var(--tint)', 'transparent']}, 1500);
  if (node.light) node.light.currentTime = age;
}

function drawEmpty() {
  const kind = !scopes.length ? 'locked' : tree.found ? 'none' : 'first';
  if ($('empty').className === kind) return;
  const texts = {
    locked: [el('h2', {}, scopeText())],
    none: [
      el('h2', {}, 'No matching keys'),
      el('p', {}, 'The search finds keys that contain this text, in all folders.'),
    ],
    first: [
      el('h1', {}, 'No keys yet'),
      el('p', {}, 'Create the first key in a terminal. It will appear here automatically.'),
      el('pre', {}, example(exampleKey())),
    ],
  };
  $('empty').className = kind;
  $('empty').replaceChildren(...texts[kind]);
}

// ---- The text next to the names: counts of folders and values of keys. Adjacent keys are read with one request.

function ask(delay) {
  // new rows soon, changed ones within a second
  const due = performance.now() + delay;
  if (tree.due <= due) return;
  clearTimeout(tree.timer);
  Object.assign(tree, {due, timer: setTimeout(lookUp, delay)});
}

async function lookUp() {
  const isOld = id => beside.get(id)?.old ?? true,
    rows = slots.filter(slot => !slot.hidden && isOld(slot.data.id)).map(slot => slot.data);
  const counts = rows
    .filter(row => row.folder)
    .map(row => row.id)
    .concat(isOld('') ? [''] : []);
  tree.due = 0;
  const done = await Promise.all([
    ...counts.map(count),
    ...runs(rows.filter(row => !row.folder)).map(readValues),
  ]).catch(() => []);
  tree.due = Infinity;
  if (done.length) redraw();
  rewatch();
}

async function count(id) {
  const counts = await Promise.all((id ? [id] : scopes).map(prefix => list({prefix, count: true}))),
    count = counts.reduce((sum, part) => sum + part.count, 0);
  remember(id, {count, revision: Math.min(...counts.map(part => part.revision))});
  const parent = folders.get(parentOf(id)),
    at = parent ? place(parent.ids, id) : 0;
  if (!count && id && parent?.ids[at] === id && !parent.scopes) parent.ids.splice(at, 1); // folders exist only while they contain keys
}

function runs(rows) {
  // groups adjacent keys
  const all = [];
  for (const row of rows.sort((a, b) => (a.id < b.id ? -1 : 1))) {
    const run = all.at(-1),
      last = run?.at(-1);
    if (last && indexOf(row.id) === indexOf(last.id) + 1) run.push(row);
    else all.push([row]);
  }
  return all;
}

async function readValues(run) {
  const found = await entries(run[0].id, run.at(-1).id),
    last = found.length ? keyOf(found.at(-1)) : run.at(-1).id;
  for (const entry of found) remember(keyOf(entry), {text: valuePane.summary(entry), revision: entry.mod_revision});
  for (const {id} of run) {
    const deleted = id <= last && (beside.get(id)?.old ?? true);
    if (deleted) remember(id, {text: '', revision: 0});
  }
}

// ---- Navigation.

function choose(row) {
  if (!row) return;
  if (!row.folder) {
    location.hash = `keys/${keyPath(row.id)}`;
    return;
  }
  if (opened.has(row.id)) {
    for (const id of [...opened])
      if (id.startsWith(row.id)) {
        opened.delete(id);
        folders.delete(id);
      } // closed folders are not updated
  } else {
    opened.add(row.id);
    load(row.id).catch(() => opened.delete(row.id));
  }
  rewatch();
  redraw();
}

function move(index) {
  const row = rowAt(Math.max(0, Math.min(countRows(top()) - 1, index)));
  if (!row) return;
  tree.cursor = row.id;
  const y = indexOf(row.id) * rowHeight(),
    box = $('list');
  box.scrollTop = Math.max(y + rowHeight() - box.clientHeight, Math.min(box.scrollTop, y));
  redraw();
}

export async function reveal(key) {
  // opens the folders that contain the key
  if (tree.found) return;
  for (const prefix of foldersOf(key).slice(1)) {
    opened.add(prefix);
    if (!folders.has(prefix)) await load(prefix);
  }
  move(indexOf(key));
}

export function onListKey(event) {
  const index = indexOf(tree.cursor),
    row = rowAt(index),
    page = Math.floor($('list').clientHeight / rowHeight()) - 1;
  const keys = {
    ArrowDown: () => move(index + 1),
    ArrowUp: () => (index ? move(index - 1) : $('search').focus()),
    PageDown: () => move(index + page),
    PageUp: () => move(index - page),
    Home: () => move(0),
    End: () => move(Infinity),
    Delete: () => row.folder && openFolder(row.id).catch(home.onRefusal),
    ArrowRight: () => (row.folder && !opened.has(row.id) ? choose(row) : move(index + 1)),
    ArrowLeft: () =>
      row.folder && opened.has(row.id) ? choose(row) : row.parent && !row.flat && move(indexOf(row.parent)),
    Enter: () => choose(row),
  };
  if (!row || !keys[event.key]) return;
  event.preventDefault();
  keys[event.key]();
}

export const folderAtCursor = () => tree.cursor.slice(0, tree.cursor.lastIndexOf('/') + 1);

// ---- The search looks through the names of all keys. They are loaded once, and then kept up to date by the watch.

function allNames() {
  const old = tree.names;
  if (old && !(old.outdated && performance.now() - old.at > 10000)) return old.ready;
  const names = {flat: true, ids: [], revision: Infinity, cut: false, late: [], at: performance.now()};
  tree.names = names;
  names.ready = loadNames(names).catch(error => {
    if (tree.names === names) tree.names = null;
    throw error;
  });
  return names.ready;
}

async function loadNames(names) {
  for (const prefix of scopes)
    for (let after; !names.cut; ) {
      const page = await list({prefix, keys: true, limit: 10000, after});
      names.ids.push(...page.items.map(keyOf));
      names.revision = Math.min(names.revision, page.revision);
      names.cut = !!page.next && names.ids.length >= most;
      if (!(after = page.next)) break;
    }
  const late = names.late;
  names.late = null;
  for (const change of late) applyTo(names, ...change);
  return names;
}

export async function search(text) {
  const part = toKey(text).toLowerCase(),
    matches = key => key.toLowerCase().includes(part),
    found = (tree.found = text ? {flat: true, matches, ids: [], revision: 0, late: []} : null);
  $('list').scrollTop = 0;
  tree.cursor = '';
  redraw();
  if (!found) return rewatch();
  const names = await allNames();
  if (tree.found !== found) return;
  Object.assign(found, {ids: names.ids.filter(matches), cut: names.cut, known: true, late: null});
  redraw();
  if (!names.cut || (!seesAll() && !scopeOf(toKey(text)))) return;
  // Beyond these names, only keys that start with the text can be found quickly.
  const more = (await list({prefix: toKey(text), keys: true})).items.map(keyOf);
  found.ids = [...new Set([...found.ids, ...more])].sort();
  redraw();
}
