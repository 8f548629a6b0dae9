// Dialogs, and copying to the clipboard.

import {$, el} from './lib.js';

const isDangerous = action => /^(Delete|Remove)/.test(action);

// ask shows a dialog, and returns the action that the user chose, or '' if none. It adds a button that closes the
// dialog, unless an action such as "Keep editing" serves that purpose.
export function ask(question, content, ...actions) {
  const buttons = actions.map(value =>
    el('button', {className: isDangerous(value) ? 'danger' : value === actions[0] ? 'main' : '', value}, value),
  );
  if (!actions.some(action => action.startsWith('Keep')))
    buttons.push(el('button', {value: '', formNoValidate: true}, actions.length ? 'Cancel' : 'Close'));
  const form = el(
    'form',
    {method: 'dialog'},
    el('h2', {id: 'ask-title'}, question),
    ...content,
    el('div', {className: 'bar'}, ...buttons),
  );
  $('ask').replaceChildren(form);
  $('ask').returnValue = '';
  $('ask').showModal();
  return new Promise(done => {
    $('ask').onclose = () => done($('ask').returnValue);
  });
}

export const field = (name, input) => el('label', {className: 'field'}, name, input);

export function copyButton(text) {
  const button = el('button', {type: 'button'}, 'Copy');
  button.onclick = async () => {
    const copied = await copy(text()).catch(() => false);
    button.textContent = copied ? 'Copied' : 'Could not copy';
    setTimeout(() => (button.textContent = 'Copy'), 1500);
  };
  return button;
}

// copy reports whether the text is in the clipboard.
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text).then(() => true);
  // Without TLS, browsers offer only this, except on the user's own machine.
  const area = el('textarea', {className: 'unseen', value: text});
  (document.querySelector('dialog[open]') || document.body).append(area);
  area.select();
  const copied = document.execCommand('copy');
  area.remove();
  return copied;
}
