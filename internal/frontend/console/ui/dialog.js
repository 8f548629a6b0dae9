// Dialogs, and copying to the clipboard.

import {$, el} from './lib.js';

const copyFeedbackMs = 1500; // how long a copy button shows its result

// ask shows a dialog with a button for each action. It returns a promise of the action that the user chose, or of '' if
// the user chose none.
export function ask(question, content, ...actions) {
  const form = el(
    'form',
    {method: 'dialog'},
    el('h2', {id: 'ask-title'}, question),
    ...content,
    el('div', {className: 'bar'}, ...actionButtons(actions)),
  );
  const dialog = $('ask');
  dialog.replaceChildren(form);
  dialog.returnValue = '';
  if (dialog.open) focusTitle();
  else dialog.showModal();
  return new Promise(resolve => {
    dialog.onclose = () => {
      if (!dialog.open) resolve(dialog.returnValue); // otherwise, this is a late event for the previous dialog
    };
  });
}

// focusTitle keeps the focus in a dialog whose content was replaced. Focusing a button is unsafe: a key press that was
// meant for the previous content could confirm the new content.
function focusTitle() {
  $('ask-title').tabIndex = -1;
  $('ask-title').focus();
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
  if (/^(Delete|Remove)/.test(action)) return 'danger';
  return action === actions[0] ? 'main' : '';
}

// field returns an input with its label.
export const field = (label, input) => el('label', {className: 'field'}, label, input);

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
