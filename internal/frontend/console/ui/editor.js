// The editor for a value. A save is conditional on the revision that was edited, so it fails if the key has changed
// since.

import {ask} from './dialog.js';
import {asText, brokenJSONReason, compactJSON, diff, isJSON} from './formats.js';
import {$, el, formatNumber, keyPath, keyText, readEntries, toKey, writeKey} from './lib.js';
import {warning} from './plan.js';
import {selection} from './selection.js';

// drafts maps a key to {base, text}. It keeps unsaved edits when the editor closes or the user selects another key.
export const drafts = new Map();

// openEditor replaces the right pane with the editor, which initially shows text below heading.
export function openEditor({base, isNewKey = false, heading, text, onSaved, onClose}) {
  selection.editor = {
    base, // the entry that is being edited, or null if the key does not exist
    isNewKey, // the user enters the key, too
    theirs: undefined, // during a conflict, the entry that another client has written, or null if it deleted the key
    isSaving: false,
    onSaved, // called with the event of a successful save of the selected key
    onClose, // called to close the editor
  };

  const textarea = el('textarea', {id: 'edit-value', spellcheck: false, value: text, oninput: onInput});
  const form = el(
    'form',
    {id: 'editor', onsubmit: onSubmit},
    heading,
    el('label', {className: 'field'}, el('span', {className: isNewKey ? '' : 'unseen'}, 'Value'), textarea),
    el('div', {id: 'conflict', role: 'alert'}),
    saveBar(base),
  );
  $('value').replaceChildren(form);
  document.body.classList.add('reading');
  textarea.focus();
}

function saveBar(base) {
  const condition = base ? `is still at revision ${formatNumber(base.mod_revision)}` : 'does not exist';
  return el(
    'div',
    {className: 'bar'},
    el('button', {className: 'main'}, 'Save'),
    el('button', {type: 'button', onclick: cancel}, 'Cancel'),
    el('label', {}, 'Expires ', expiryMenu(base)),
    el('span', {className: 'quiet'}, `Saved only if the key ${condition}.`),
  );
}

// expiryMenu returns a menu whose values are query strings for the write.
function expiryMenu(base) {
  const option = (label, value) => el('option', {value}, label);
  const menu = el('select', {id: 'edit-ttl'});
  if (base?.lease) menu.append(option('unchanged', `?lease=${base.lease}`));
  menu.append(
    option('never', ''),
    option('after 1 minute', '?ttl=1m'),
    option('after 1 hour', '?ttl=1h'),
    option('after 1 day', '?ttl=24h'),
  );
  return menu;
}

const editedKey = () => (selection.editor.isNewKey ? toKey($('edit-key').value) : selection.key);
const editedText = () => $('edit-value').value;

// isUntouched reports whether the editor still shows the value that it was opened for, without a conflict.
export function isUntouched() {
  const {base, theirs} = selection.editor;
  return base !== null && editedText() === asText(base) && theirs === undefined;
}

function onInput() {
  const {base, isNewKey, theirs} = selection.editor;
  if (!isNewKey) drafts.set(selection.key, {base, text: editedText()});
  if (theirs !== undefined) drawConflict(theirs);
}

function onSubmit(event) {
  event.preventDefault();
  save(selection.editor.base);
}

function cancel() {
  drafts.delete(selection.key);
  selection.editor.onClose();
}

// finish discards the draft of a key, closes the editor, and selects the key.
function finish(editor, key) {
  drafts.delete(key);
  editor.onClose();
  location.hash = `keys/${keyPath(key)}`;
}

// ---- Saving.

// save writes the edited text if the key still has the expected entry. If expected is null, the key must not exist.
async function save(expected) {
  const {editor} = selection;
  const key = editedKey();
  const text = editedText();
  const syntaxError = brokenJSONReason(expected, {value: text});
  if (syntaxError && !(await confirmInvalidJSON(syntaxError))) {
    $('edit-value')?.focus();
    return;
  }
  if (selection.editor !== editor) return; // the browser has navigated while the dialog was open

  editor.isSaving = true;
  try {
    const response = await writeOver(expected, key, text);
    if (key === selection.key) editor.onSaved({type: 'put', entry: await response.json()});
  } catch (error) {
    if (selection.editor !== editor) return;
    editor.isSaving = false;
    await drawSaveError(key, error);
    return;
  }
  finish(editor, key);
}

// confirmInvalidJSON reports whether the user wants to save a value in spite of a syntax error.
async function confirmInvalidJSON(syntaxError) {
  const content = [
    el('p', {}, 'The current value is valid JSON, but yours is not. Programs that read this key may fail.'),
    warning(syntaxError),
  ];
  return (await ask('Save invalid JSON?', content, 'Keep editing', 'Save anyway')) === 'Save anyway';
}

// writeOver sends the conditional write. JSON that was compact stays compact, although the editor shows it indented.
function writeOver(expected, key, text) {
  const wasCompactJSON = expected && isJSON(expected) && compactJSON(expected.value) === expected.value;
  const condition = expected ? {'If-Match': `"${expected.mod_revision}"`} : {'If-None-Match': '*'};
  return writeKey('PUT', key, {
    body: wasCompactJSON && isJSON({value: text}) ? compactJSON(text) : text,
    queryString: $('edit-ttl').value,
    headers: {Prefer: 'return=representation', ...condition},
  });
}

async function drawSaveError(key, error) {
  const current = error.code === 'precondition_failed' ? await readEntries(key).catch(() => null) : null;
  if (current) drawConflict(current[0] ?? null);
  else $('conflict').replaceChildren(el('p', {}, `Not saved: ${error.message}.`));
}

// ---- Conflicts.

// drawConflict shows another client's change next to the user's. theirs is null if that client has deleted the key.
export function drawConflict(theirs) {
  const {editor} = selection;
  const {base} = editor;
  const key = editedKey();
  editor.theirs = theirs;

  const currentRevision = theirs ? `It is now at revision ${formatNumber(theirs.mod_revision)}. ` : '';
  const sides = [conflictSide('Theirs', base, theirs), conflictSide('Yours', base, {value: editedText()})];
  $('conflict').replaceChildren(
    el('h2', {}, base ? 'Another user has changed this key' : `${keyText(key)} already exists`),
    el('p', {}, `${currentRevision}Nothing is overwritten until you decide.`),
    el('div', {className: 'sides'}, ...sides),
    el(
      'div',
      {className: 'bar'},
      el('button', {type: 'button', onclick: () => save(theirs)}, 'Overwrite theirs'),
      el('button', {type: 'button', onclick: () => finish(editor, key)}, 'Keep theirs'),
    ),
  );
}

function conflictSide(title, base, changed) {
  const lines = changed ? diff(base, changed) : [el('p', {}, 'Deleted')];
  return el('div', {}, el('h3', {}, title), el('div', {className: 'diff'}, ...lines));
}
