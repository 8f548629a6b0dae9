// What this page's token may do (GET /v1/whoami).

import {formatDuration, getJSON, keyText, toKey} from './lib.js';

const maxListedPrefixes = 3;

// rights allows everything until loadRights has finished.
export const rights = {
  name: undefined, // the token's name
  grants: [{prefix: '', access: 'write'}], // access is 'read' or 'write', which includes reading
  roles: [], // if the token belongs to an etcd user
  cluster: true, // whether the token may change the members and the leader
  tokens: true, // whether the token may manage tokens
};

// scopes are the prefixes that the token can read, in order. None of them starts with another one, so scopes is ['']
// if the token can read all keys.
export let scopes = [''];

let expiresAt; // in Unix milliseconds; undefined if the token does not expire

// loadRights reads the token's rights, and updates rights and scopes.
export async function loadRights() {
  const token = await getJSON('/v1/whoami');
  Object.assign(rights, token);
  expiresAt = token.remaining && Date.now() + 1000 * parseSeconds(token.remaining);
  const prefixes = [...new Set(rights.grants.map(grant => toKey(grant.prefix)))].sort();
  const isInsideAnother = prefix => prefixes.some(other => other !== prefix && prefix.startsWith(other));
  scopes = prefixes.filter(prefix => !isInsideAnother(prefix));
}

// parseSeconds converts a duration such as "1h2m3.5s". A duration below a second counts as zero.
export function parseSeconds(duration) {
  const [, hours = 0, minutes = 0, seconds = 0] = duration.match(/^(?:(\d+)h)?(?:(\d+)m)?([\d.]+)s$/) ?? [];
  return 3600 * hours + 60 * minutes + Number(seconds);
}

// describeToken returns the token's name, and when its newest secret expires.
export function describeToken() {
  if (!expiresAt) return rights.name;
  return `${rights.name}, whose newest secret expires in ${formatDuration((expiresAt - Date.now()) / 1000)}`;
}

// scopeOf returns the scope that contains a key, or undefined if the token cannot read the key.
export const scopeOf = key => scopes.find(scope => key.startsWith(scope));

// mayReadAll reports whether the token can read all keys.
export const mayReadAll = () => scopes[0] === '';

// mayRead reports whether the token can read a key.
export const mayRead = key => scopeOf(key) !== undefined;

function writablePrefixes() {
  return rights.grants.filter(grant => grant.access === 'write').map(grant => toKey(grant.prefix));
}

// mayWrite reports whether the token can write a key, and therefore also all keys that start with it.
export const mayWrite = key => writablePrefixes().some(prefix => key.startsWith(prefix));

// mayWriteSome reports whether the token can write at least some of the keys that start with prefix.
export const mayWriteSome = prefix => mayWrite(prefix) || writablePrefixes().some(inner => inner.startsWith(prefix));

// isReadOnly reports whether the token cannot write any keys.
export const isReadOnly = () => !writablePrefixes().length;

// suggestedPrefix returns a prefix for new keys and examples: one that the token can write, or at least read.
export const suggestedPrefix = () => writablePrefixes()[0] ?? scopes[0] ?? '';

// exampleKey returns the key to use in examples.
export const exampleKey = () => `${suggestedPrefix()}my-key`;

// describeScopes returns a sentence, without its period, that says which keys the token can read and write.
export function describeScopes() {
  if (!scopes.length) return 'This token cannot read any keys';
  const readable = listPrefixes(scopes);
  if (scopes.every(mayWrite)) return `This token can read and write ${readable}`;
  if (isReadOnly()) return `This token can read ${readable}`;
  return `This token can read ${readable} (and write ${listPrefixes(writablePrefixes())})`;
}

// listPrefixes returns the prefixes as text, or only their number if there are many.
function listPrefixes(prefixes) {
  if (prefixes.length > maxListedPrefixes) return `${prefixes.length} prefixes`;
  return prefixes.map(keyText).join(', ');
}
