// Listing, creating and revoking tokens.

import {ask, askAndSend, field, showForCopying, waitFor} from './dialog.js';
import {
  el,
  formatDuration,
  formatSize,
  getJSON,
  keyText,
  plural,
  refusal,
  sendRequest,
  toKey,
  tokenTarget,
  warning,
} from './lib.js';
import {endLogin} from './login.js';
import {parseSeconds, rights} from './rights.js';

/** @typedef {{prefix: string, end?: string, access: 'read' | 'write' | 'write-only'}} Grant */
/**
 * @typedef {object} Token
 * @property {string} name
 * @property {Grant[]} grants
 * @property {boolean} cluster
 * @property {boolean} tokens
 * @property {string[]} [roles]
 * @property {string} [remaining]
 * @property {number} [max_bytes]
 * @property {number} [max_keys]
 */

const maxNameLength = 255;
const expiryDays = [1, 30, 365];
const anonymous = 'anonymous'; // the token that applies to requests without one
const accessVerbs = {read: 'read', write: 'read and write', 'write-only': 'only write'};

// listTokens shows the tokens, and returns to the list after each attempt to revoke one.
export async function listTokens() {
  /** @type {(signal: AbortSignal) => Promise<{tokens: Token[]}>} */
  const load = signal => getJSON('/v1/tokens', {signal});
  let choice = '';
  while (true) {
    /** @type {{tokens: Token[]} | undefined} */
    const list = await waitFor('Tokens', 'Loading…', load);
    if (!list) return;
    const note = list.tokens.length
      ? 'If the cluster has a secret, its root token is not listed, and cannot be revoked.'
      : 'No tokens have been created. To create one, use pontoon token create.';
    const rows = el('ol', {id: 'tokens'}, ...list.tokens.map(tokenRow));
    const previousPlace = choice && (rows.children[Number(choice)] ?? rows.lastChild);
    if (previousPlace) Object.assign(previousPlace, {tabIndex: -1, autofocus: true});
    choice = await ask('Tokens', [rows, el('p', {className: 'quiet'}, note)]);
    if (!choice) return;

    const token = list.tokens[Number(choice)];
    const isRevoked = await revoke(token);
    if (isRevoked && isCurrent(token)) {
      endLogin('Your token has been revoked.');
      return;
    }
  }
}

/**
 * isCurrent reports whether this page uses a token. The root token has the same name as etcd's user root, but no roles.
 * @type {(token: Token) => boolean}
 */
const isCurrent = token => token.name === rights.name && !!token.roles?.length === !!rights.roles.length;

/** @type {(text: string) => string} */
const visible = text => keyText(toKey(text));

/**
 * tokenRow returns a row whose button closes the dialog with the row's index.
 * @param {Token} token
 * @param {number} index
 * @returns {HTMLElement}
 */
function tokenRow(token, index) {
  const button = el('button', {value: index, ariaLabel: `Revoke ${visible(token.name)}`}, 'Revoke');
  return el('li', {}, describeToken(token), button);
}

/**
 * @param {Token} token
 * @returns {HTMLElement}
 */
function describeToken(token) {
  const lines = token.grants.map(describeGrant);
  if (!lines.length) lines.push('no access to keys');
  if (token.cluster) lines.push('change the members and the leader');
  if (token.tokens) lines.push('manage tokens');
  if (token.roles?.length) lines.push(`an etcd user with the roles ${token.roles.map(visible).join(', ')}`);
  if (token.max_keys) lines.push(`at most ${plural(token.max_keys, 'key')}`);
  if (token.max_bytes) lines.push(`at most ${formatSize(token.max_bytes)}`);
  lines.push(token.remaining ? `expires in ${formatDuration(parseSeconds(token.remaining))}` : 'never expires');

  const name = el('p', {}, el('bdi', {className: 'key'}, visible(token.name)), isCurrent(token) ? ' (this login)' : '');
  return el('div', {}, name, ...lines.map(line => el('p', {className: 'quiet'}, line)));
}

/**
 * @param {Grant} grant
 * @returns {string}
 */
function describeGrant({prefix, end, access}) {
  const verb = accessVerbs[access];
  if (!end) return `${verb} ${prefix ? `keys that start with ${visible(prefix)}` : 'all keys'}`;
  if (end === `${prefix}\0`) return `${verb} the key ${visible(prefix)}`;
  return `${verb} keys from ${visible(prefix)} ${end === '\0' ? 'on' : `up to ${visible(end)}`}`;
}

/**
 * revoke asks for confirmation, and deletes a token. It reports whether it did.
 * @param {Token} token
 * @returns {Promise<boolean>}
 */
async function revoke(token) {
  const clients = token.name === anonymous ? 'Clients without a token' : 'Clients that use it';
  const content = [describeToken(token), el('p', {}, `${clients} lose access at once. This cannot be undone.`)];
  if (token.roles?.length) content.push(el('p', {}, 'This also deletes the etcd user, with its password.'));
  if (isCurrent(token)) content.push(warning('This page uses this token, so revoking it ends your login.'));
  const send = () => sendRequest(tokenTarget(token.name), /** @type {{}} */ ({method: 'DELETE'}));
  const response = await askAndSend('Revoke this token?', content, 'Revoke', send);
  return !!response;
}

// createToken asks for a name and a grant, creates a token with them, and shows it.
export async function createToken() {
  const nameInput = el('input', {maxLength: maxNameLength, placeholder: 'web', required: true, autofocus: true});
  const prefixInput = el('input', {placeholder: 'app/, or nothing for all keys'});
  const accessSelect = el(
    'select',
    {},
    el('option', {value: 'read'}, accessVerbs.read),
    el('option', {value: 'write'}, accessVerbs.write),
  );
  const expirySelect = el('select', {}, el('option', {value: ''}, 'never'));
  for (const days of expiryDays) expirySelect.add(new Option(`after ${plural(days, 'day')}`, `${24 * days}h`));
  const fields = [
    field('Name', nameInput),
    field('Keys that start with', prefixInput),
    field('Access', accessSelect),
    field('Expires', expirySelect),
  ];
  const created = await askAndSend('Create a token', fields, 'Create', () => {
    const name = nameInput.value.trim();
    if (name === anonymous) {
      throw refusal(
        'A token named anonymous gives its rights to everyone, without a login. Choose another name. ' +
          'To make keys public on purpose, use pontoon token create.',
      );
    }
    const grants = [{prefix: prefixInput.value, access: accessSelect.value}];
    const ttl = expirySelect.value || undefined;
    return getJSON('/v1/tokens', {method: 'POST', body: JSON.stringify({name, grants, ttl})});
  });
  if (!created) return;
  const instruction = 'Copy the token now, because it is not shown again. If you lose it, revoke it under Tokens.';
  await showForCopying(`Token ${created.name}`, instruction, created.token);
}
