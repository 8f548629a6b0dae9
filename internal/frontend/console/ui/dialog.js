// Dialogs, and copying to the clipboard.
//
// Dialogs appear one after another, so a late response never replaces the dialog that the user is looking at. A request
// that the user starts belongs to a dialog: see askAndSend for writes, and waitFor for reads.

import {$, describeError, el, warning} from './lib.js';

const copyFeedbackMs = 1500; // how long a copy button shows its result

let queue = Promise.resolve(''); // resolves when all dialogs so far have closed

// ask shows a dialog with a button for each action. It returns a promise of the action that the user chose, or of '' if
// the user chose none.
export const ask = (question, content, ...actions) => show(newForm(question, content, actions));

// askAndSend is like ask, but calls send when the user chooses the action. The dialog stays open, with its fields
// disabled, until send succeeds; it shows each error, and lets the user try again. askAndSend returns the result of
// send, or undefined if the user cancels.
/** @type {<T>(question: string, content: Node[], action: string, send: () => Promise<T>) => Promise<T | undefined>} */
export async function askAndSend(question, content, action, send) {
  const failure = Object.assign(warning(''), {role: 'alert'});
  const form = newForm(question, [...content, failure], [action]);
  const done = new AbortController();
  let attempt;

  async function sendOnce() {
    failure.textContent = '';
    setBusy(form, true);
    try {
      const result = await send();
      done.abort();
      return result;
    } catch (error) {
      failure.textContent = describeError(error);
      if (!form.isConnected) ask(question, [failure]);
    } finally {
      setBusy(form, false);
    }
  }

  form.onsubmit = event => {
    if (event.submitter?.value !== action) return;
    event.preventDefault();
    attempt = sendOnce();
  };
  await show(form, done.signal);
  return attempt;
}

// setBusy disables or enables a dialog's fields and buttons, and the Esc key.
function setBusy(form, isBusy) {
  if (!form.isConnected) return;
  for (const control of form.elements) control.disabled = isBusy;
  $('ask').closedBy = isBusy ? 'none' : 'closerequest';
  (form.querySelector('input:enabled') ?? $('ask-title')).focus();
}

// waitFor shows a dialog while a request is in progress, and returns the request's result. send receives a signal that
// aborts the request if the user closes the dialog; waitFor then returns undefined.
export async function waitFor(title, text, send) {
  const closed = new AbortController();
  show(newForm(title, [el('p', {}, text)], []), closed.signal).then(() => closed.abort());
  try {
    const result = await send(closed.signal);
    return closed.signal.aborted ? undefined : result;
  } catch (error) {
    if (!closed.signal.aborted) throw error;
  } finally {
    closed.abort();
  }
}

function newForm(question, content, actions) {
  return el(
    'form',
    {method: 'dialog'},
    el('h2', {id: 'ask-title', tabIndex: -1}, question),
    ...content,
    el('div', {className: 'bar'}, ...actionButtons(actions)),
  );
}

// show shows a form once the earlier ones have closed, until the user closes it or the optional signal aborts.
function show(form, signal) {
  queue = queue.then(() => showNow(form, signal));
  return queue;
}

function showNow(form, signal) {
  if (signal?.aborted || document.body.classList.contains('locked')) return '';
  const dialog = $('ask');
  dialog.replaceChildren(form);
  dialog.returnValue = '';
  dialog.closedBy = 'closerequest';
  dialog.showModal();
  // A button must not start with the focus, because a key press that was meant for something else would confirm it.
  if (document.activeElement.matches('button')) $('ask-title').focus();

  return new Promise(resolve => {
    dialog.onclose = () => {
      if (dialog.open) return; // this is a late event for the previous dialog
      form.remove();
      resolve(dialog.returnValue);
    };
    signal?.addEventListener('abort', () => {
      if (!form.isConnected) return;
      dialog.close();
      dialog.onclose(); // the event comes a frame later, and the page would flicker between two dialogs
    });
  });
}

// actionButtons returns a button for each action. It adds a button that closes the dialog, unless an action such as
// "Keep editing" serves that purpose.
function actionButtons(actions) {
  const buttons = actions.map(action => el('button', {className: buttonClass(action, actions), value: action}, action));
  if (!actions.some(action => action.startsWith('Keep'))) {
    buttons.push(el('button', {value: '', formNoValidate: true}, actions.length ? 'Cancel' : 'Close'));
  }
  return buttons;
}

// buttonClass returns the CSS class that marks an action as destructive, or as the first of the actions.
function buttonClass(action, actions) {
  if (/^(Delete|Remove|Revoke)/.test(action)) return 'danger';
  return action === actions[0] ? 'main' : '';
}

// field returns an input with its label.
export const field = (label, input) => el('label', {className: 'field'}, label, input);

// showForCopying shows a dialog with an instruction, some text, and a button that copies the text.
export function showForCopying(title, instruction, text) {
  return ask(title, [el('p', {}, instruction), el('p', {className: 'key'}, text), copyButton(() => text)]);
}

// copyButton returns a button that copies the result of getText to the clipboard.
export function copyButton(getText) {
  const button = el('button', {type: 'button'}, 'Copy');
  button.onclick = async () => {
    const copied = await copy(getText()).catch(() => false);
    button.textContent = copied ? 'Copied' : 'Could not copy';
    setTimeout(() => {
      button.textContent = 'Copy';
    }, copyFeedbackMs);
  };
  return button;
}

// copy writes text to the clipboard, and reports whether that succeeded.
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text).then(() => true);
  // Without TLS, browsers offer the Clipboard API only on localhost. Elsewhere, they can only copy a selection.
  const area = el('textarea', {className: 'unseen', value: text});
  const parent = document.querySelector('dialog[open]') || document.body;
  parent.append(area);
  area.select();
  const copied = document.execCommand('copy');
  area.remove();
  return copied;
}
