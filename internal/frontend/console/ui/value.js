// The right pane: the value and history of the selected key, and the editor.

import {ask, copyButton} from './dialog.js';
import {asText, bestFormat, brokenJSON, bytesOf, compact, diff, isBinary, isJSON, isPlain} from './formats.js';
import {folderAtCursor, light, ready, reveal, rewatch} from './keys.js';
import {
  $,
  address,
  curl,
  duration,
  el,
  entries,
  get,
  home,
  keyPath,
  keyText,
  number,
  pause,
  setText,
  size,
  toKey,
  write,
} from './lib.js';
import {warning} from './plan.js';
import {isReadOnly, mayRead, mayWrite, suggestedPrefix} from './rights.js';
import {now, timeOf} from './times.js';
import {undoKeys} from './undo.js';

// The selected key. entry is null if the key does not exist, and undefined while it is loading.
export const shown = {key: '', entry: undefined, history: [], late: [], format: 'text', edit: null};

// ---- One key.

export async function show(key) {
  const late = []; // changes that arrive while the key is loading
  Object.assign(shown, {key, entry: undefined, history: [], late, format: 'text', edit: null});
  if (!key) return drawValue();
  await ready;
  if (shown.late !== late) return;
  reveal(key).catch(() => {});
  rewatch();
  const [found] = (await untilAnswered(key, () => entries(key))) || [];
  const {items} = (await untilAnswered(key, () => get(`/v1/kv/${keyPath(key)}?history=20&consistency=stale`))) || {
    items: [],
  };
  if (shown.late !== late || shown.edit) return;
  let entry = found || null;
  const changedBetween = items[0]?.mod_revision > (entry?.mod_revision || 0);
  if (changedBetween) entry = items[0].deleted ? null : items[0];
  Object.assign(shown, {entry, history: items, format: entry ? bestFormat(entry) : 'text'});
  drawValue();
  for (const change of late) changedShown(...change);
}

export const showAgain = () => shown.edit || show(shown.key);

// untilAnswered retries while the member is busy or does not respond. It returns undefined if the request is rejected.
async function untilAnswered(key, ask) {
  for (; shown.key === key; await pause(1000)) {
    try {
      return await ask();
    } catch (error) {
      if (error.status < 429) return;
    }
    if (shown.key === key && !shown.edit) drawValue(); // shows that it is loading
  }
}

export function changedShown(type, entry) {
  if (shown.entry === undefined) return void shown.late.push([type, entry]);
  if (entry.mod_revision <= (shown.history[0]?.mod_revision || 0)) return; // already loaded
  shown.history = [{time: now(), ...entry, deleted: type === 'delete'}, ...shown.history].slice(0, 20);
  const isSameKind = shown.entry && [isJSON, isBinary, isPlain].every(is => is(shown.entry) === is(entry));
  shown.entry = type === 'delete' ? null : entry;
  if (shown.entry && !isSameKind) shown.format = bestFormat(entry);
  if (shown.edit) return shown.edit.isNew || shown.edit.saving || changedEdited();
  if (!shown.entry || !$('content') || !isSameKind) return drawValue();
  $('content').textContent = asText(entry, shown.format); // keep the buttons: the user may be about to click one
  document.querySelector('.facts').replaceWith(facts());
  $('history').replaceWith(versions());
  light($('content'));
}

export const summary = entry =>
  isBinary(entry)
    ? `binary, ${size(bytesOf(entry).length)}`
    : entry.value.slice(0, 90).replace(/\s+/g, ' ') + (entry.value.length > 90 ? '…' : '');

export function drawValue() {
  if (!shown.key) return $('value').replaceChildren();
  const parts = [title(shown.key), facts()];
  if (shown.entry)
    parts.push(
      tools(),
      el('pre', {id: 'content', tabIndex: 0}, asText(shown.entry, shown.format)),
      el('code', {}, `${curl()}${isPlain(shown.entry) ? '' : ' -o FILE'} ${address()}/v1/kv/${keyPath(shown.key)}`),
    );
  $('value').replaceChildren(...parts, versions());
}

function title(key) {
  const cut = key.lastIndexOf('/', key.length - 2) + 1;
  return el(
    'div',
    {className: 'title'},
    el('a', {className: 'back', href: '#keys'}, 'All keys'),
    el('h1', {}, el('span', {className: 'path'}, keyText(key.slice(0, cut))), keyText(key.slice(cut))),
  );
}

function facts() {
  const {entry, history} = shown,
    line = el('p', {className: 'facts'});
  if (entry === undefined) line.append('Loading…');
  else if (!mayRead(shown.key)) line.append('Your token cannot read this key');
  else if (!entry)
    line.append(history.length ? `Deleted at revision ${number(history[0].mod_revision)}` : 'This key does not exist');
  else
    line.append(
      `Revision ${number(entry.mod_revision)}`,
      el('span', {}, entry.version === 1 ? 'written once' : `written ${number(entry.version)} times`),
      el('span', {}, size(bytesOf(entry).length)),
    );
  if (entry?.lease) line.append(el('span', {id: 'expires'}, expiry()));
  if (home.stale) line.append(el('strong', {}, 'may be outdated'));
  return line;
}

const expiry = () =>
  shown.entry.expires ? `expires in ${duration((new Date(shown.entry.expires) - Date.now()) / 1000)}` : 'expires';

// updateExpiry reads the key again, because the watch does not report that its lease was renewed.
export async function updateExpiry() {
  const {key, entry} = shown;
  if (!$('expires') || !entry?.lease) return;
  const [current] = await entries(key);
  if (shown.entry !== entry || current?.lease !== entry.lease) return; // the key has changed in the meantime
  entry.expires = current.expires;
  if ($('expires')) setText($('expires'), expiry());
}

function tools() {
  const formats = el('fieldset', {className: 'formats'}, el('legend', {className: 'unseen'}, 'Show as'));
  const names = {text: isBinary(shown.entry) ? 'Strings' : 'Text', json: 'JSON', hex: 'Hex'};
  for (const [format, name] of Object.entries(names)) {
    const input = el('input', {
      type: 'radio',
      name: 'format',
      checked: shown.format === format,
      disabled: format === 'json' && !isJSON(shown.entry),
    });
    input.onchange = () => {
      shown.format = format;
      $('content').textContent = asText(shown.entry, format);
    };
    formats.append(el('label', {}, input, el('span', {}, name)));
  }
  const why = !mayWrite(shown.key)
    ? 'Your token can only read this key'
    : isPlain(shown.entry)
      ? ''
      : 'Not plain text: change it with curl -T FILE';
  return el(
    'div',
    {className: 'bar'},
    formats,
    why
      ? el('span', {className: 'quiet'}, why)
      : el('button', {onclick: () => edit()}, drafts.has(shown.key) ? 'Continue editing' : 'Edit'),
    copyButton(() => asText(shown.entry, shown.format)),
    mayWrite(shown.key) ? el('button', {onclick: remove}, 'Delete') : '',
  );
}

// ---- History: what changed in each version.

function versions() {
  const list = el('ol', {className: 'history'}),
    undo = el('button', {id: 'undo', onclick: () => undoKeys({key: shown.key})}, 'Undo changes'),
    items = shown.history;
  list.style.setProperty('--widest', `${number(items[0]?.mod_revision ?? 0).length}ch`);
  for (const [i, item] of items.entries()) {
    const again = i && isPlain(item) && mayEdit();
    list.append(
      el(
        'li',
        {},
        el('span', {className: 'revision'}, number(item.mod_revision), timeOf(item)),
        el('div', {className: 'diff'}, ...versionLines(item, items[i + 1])),
        again ? el('button', {className: 'plain', onclick: () => edit(asText(item))}, 'Restore') : '',
      ),
    );
  }
  const rest =
    items.length >= 20
      ? 'Older versions are not shown.'
      : items.at(-1)?.version > 1
        ? 'Older versions were deleted.'
        : '';
  return el(
    'section',
    {id: 'history', hidden: !items.length},
    el('div', {className: 'bar'}, el('h2', {}, 'History'), mayWrite(shown.key) ? undo : ''),
    list,
    el('p', {className: 'quiet'}, rest),
  );
}

function versionLines(item, before) {
  if (item.deleted) return [el('p', {className: 'quiet'}, 'Deleted')];
  return before && !before.deleted ? diff(before, item) : [el('ins', {}, summary(item))];
}

// ---- Editing. A save is conditional on the revision that was edited, so it fails if the key has changed since.

const drafts = new Map(); // key → {base, text}: unsaved edits, which are kept when the user selects another key

const mayEdit = () => mayWrite(shown.key) && (!shown.entry || isPlain(shown.entry));

export function edit(text) {
  if (!shown.key || shown.entry === undefined || !mayEdit()) return;
  const draft = text === undefined && drafts.get(shown.key),
    base = draft ? draft.base : shown.entry;
  openEditor({base}, title(shown.key), text ?? (draft ? draft.text : base ? asText(base) : ''));
  if (base && base.mod_revision !== shown.entry?.mod_revision) drawConflict();
}

export function create() {
  if (isReadOnly()) return;
  const key = el('input', {
    id: 'edit-key',
    value: keyText(mayWrite(folderAtCursor()) ? folderAtCursor() : suggestedPrefix()),
    required: true,
    spellcheck: false,
    autocomplete: 'off',
  });
  openEditor({base: null, isNew: true}, el('label', {className: 'field'}, 'Key', key), '');
  key.focus();
}

function openEditor(state, head, text) {
  const {base, isNew} = state,
    value = el('textarea', {id: 'edit-value', spellcheck: false, value: text, oninput: onInput});
  shown.edit = state;
  $('value').replaceChildren(
    el(
      'form',
      {
        id: 'editor',
        onsubmit: event => {
          event.preventDefault();
          save();
        },
      },
      head,
      el('label', {className: 'field'}, el('span', {className: isNew ? '' : 'unseen'}, 'Value'), value),
      el('div', {id: 'conflict', role: 'alert'}),
      el(
        'div',
        {className: 'bar'},
        el('button', {className: 'main'}, 'Save'),
        el('button', {type: 'button', onclick: cancel}, 'Cancel'),
        el('label', {}, 'Expires ', expiries(base)),
        el(
          'span',
          {className: 'quiet'},
          base
            ? `Saved only if the key is still at revision ${number(base.mod_revision)}.`
            : 'Saved only if the key does not exist.',
        ),
      ),
    ),
  );
  document.body.classList.add('reading');
  value.focus();
}

function changedEdited() {
  // If the user has neither typed nor restored anything, the new value can replace the old one.
  const {base, theirs} = shown.edit,
    untouched = base && $('edit-value').value === asText(base) && theirs === undefined;
  if (untouched && shown.entry && isPlain(shown.entry)) edit();
  else drawConflict();
}

function onInput() {
  const {base, isNew, theirs} = shown.edit;
  if (!isNew) drafts.set(shown.key, {base, text: $('edit-value').value});
  if (theirs !== undefined) drawConflict(theirs);
}

function expiries(base) {
  const choices = {
    ...(base?.lease && {unchanged: `?lease=${base.lease}`}),
    never: '',
    'after 1 minute': '?ttl=1m',
    'after 1 hour': '?ttl=1h',
    'after 1 day': '?ttl=24h',
  };
  return el('select', {id: 'edit-ttl'}, ...Object.entries(choices).map(([name, value]) => el('option', {value}, name)));
}

const editedKey = () => (shown.edit.isNew ? toKey($('edit-key').value) : shown.key);

// confirmBroken reports whether the user wants to save a value that the JSON parser rejects for this reason.
async function confirmBroken(reason) {
  const content = [
    el('p', {}, 'The current value is valid JSON, but yours is not. Programs that read this key may fail.'),
    warning(reason),
  ];
  return (await ask('Save invalid JSON?', content, 'Keep editing', 'Save anyway')) === 'Save anyway';
}

async function save(over = shown.edit.base) {
  const edited = shown.edit,
    key = editedKey(),
    text = $('edit-value').value;
  const reason = brokenJSON(over, {value: text});
  if (reason && !(await confirmBroken(reason))) return $('edit-value')?.focus();
  if (shown.edit !== edited) return; // the browser has navigated while the dialog was open
  const body =
    over && isJSON(over) && isJSON({value: text}) && compact(over.value) === over.value
      ? compact(text) // as before
      : text;
  edited.saving = true;
  try {
    const condition = over ? {'If-Match': `"${over.mod_revision}"`} : {'If-None-Match': '*'};
    const answer = await write('PUT', key, {
      body,
      options: $('edit-ttl').value,
      headers: {Prefer: 'return=representation', ...condition},
    });
    if (key === shown.key) changedShown('put', await answer.json());
  } catch (error) {
    if (shown.edit !== edited) return;
    edited.saving = false;
    const found = error.code === 'precondition_failed' && (await entries(key).catch(() => null));
    if (!found) return $('conflict').replaceChildren(el('p', {}, `Not saved: ${error.message}.`));
    const [theirs] = found;
    return drawConflict(theirs || null);
  }
  leave(key);
}

function cancel() {
  drafts.delete(shown.key);
  closeEditor();
}

export function closeEditor() {
  // the text stays in drafts
  shown.edit = null;
  document.body.classList.toggle('reading', !!shown.key);
  if (shown.entry === undefined)
    show(shown.key); // it was still loading
  else drawValue();
  $('list').focus();
}

function leave(key) {
  drafts.delete(key);
  closeEditor();
  location.hash = `keys/${keyPath(key)}`;
}

function drawConflict(theirs = shown.entry) {
  const {base} = shown.edit,
    key = editedKey(),
    mine = {value: $('edit-value').value};
  const change = (name, to) =>
    el(
      'div',
      {},
      el('h3', {}, name),
      el('div', {className: 'diff'}, ...(to ? diff(base, to) : [el('p', {}, 'Deleted')])),
    );
  shown.edit.theirs = theirs;
  $('conflict').replaceChildren(
    el('h2', {}, base ? 'Another user has changed this key' : `${keyText(key)} already exists`),
    el(
      'p',
      {},
      `${theirs ? `It is now at revision ${number(theirs.mod_revision)}. ` : ''}Nothing is overwritten until you decide.`,
    ),
    el('div', {className: 'sides'}, change('Theirs', theirs), change('Yours', mine)),
    el(
      'div',
      {className: 'bar'},
      el('button', {type: 'button', onclick: () => save(theirs)}, 'Overwrite theirs'),
      el('button', {type: 'button', onclick: () => leave(key)}, 'Keep theirs'),
    ),
  );
}

async function remove() {
  const {key, entry} = shown,
    text = 'Its last versions stay in the history for a while. You can restore them there.';
  if (await ask('Delete this key?', [el('p', {className: 'key'}, keyText(key)), el('p', {}, text)], 'Delete')) {
    await write('DELETE', key, {headers: {'If-Match': `"${entry.mod_revision}"`}}).catch(home.onRefusal);
  }
}
