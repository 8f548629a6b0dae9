// What the token of this page may do (GET /v1/whoami).

import {get, keyText, toKey} from './lib.js';

export const rights = {grants: [{prefix: '', access: 'write'}], cluster: true, tokens: true};

// scopes are the prefixes that the token can read, in order; [''] if it can read all keys.
export let scopes = [''];

export async function learnRights() {
  Object.assign(rights, await get('/v1/whoami'));
  const prefixes = [...new Set(rights.grants.map(grant => toKey(grant.prefix)))].sort();
  scopes = prefixes.filter(prefix => !prefixes.some(other => other !== prefix && prefix.startsWith(other)));
}

export const scopeOf = key => scopes.find(scope => key.startsWith(scope));
export const seesAll = () => scopes[0] === '';
export const mayRead = key => scopeOf(key) !== undefined;

const writable = () => rights.grants.filter(grant => grant.access === 'write').map(grant => toKey(grant.prefix));
export const mayWrite = key => writable().some(prefix => key.startsWith(prefix));
export const mayWriteSome = prefix => mayWrite(prefix) || writable().some(inner => inner.startsWith(prefix));
export const isReadOnly = () => !writable().length;

// suggestedPrefix returns a prefix for new keys and examples: one that the token can write, or at least read.
export const suggestedPrefix = () => writable()[0] ?? scopes[0] ?? '';
export const exampleKey = () => `${suggestedPrefix()}my-key`;

export function scopeText() {
  if (!scopes.length) return 'This token cannot read any keys';
  const names = prefixes => (prefixes.length > 3 ? `${prefixes.length} prefixes` : prefixes.map(keyText).join(', '));
  if (scopes.every(mayWrite)) return `This token can read and write ${names(scopes)}`;
  return `This token can read ${names(scopes)}${isReadOnly() ? '' : ` (and write ${names(writable())})`}`;
}
