// Shared code: small helpers, keys as bytes, and requests to the member that serves this page.

export const narrow = matchMedia('(max-width: 760px)');
export const $ = id => document.getElementById(id);
export const pause = ms => new Promise(done => setTimeout(done, ms));
const digits = new Intl.NumberFormat('en', {maximumFractionDigits: 0});
export const number = n => digits.format(n);
export const plural = (n, word) => `${number(n)} ${word}${n === 1 ? '' : 's'}`;
export const inWords = n => ['no', 'one', 'two', 'three', 'four', 'five', 'six', 'seven'][n] || String(n);

export function el(tag, props = {}, ...children) {
  const node = Object.assign(document.createElement(tag), props);
  node.append(...children);
  return node;
}

export function setText(node, text) {
  // only if it differs, so that screen readers do not repeat it
  if (node.textContent !== text) node.textContent = text;
}

export function size(bytes) {
  const step = bytes < 1e3 ? 0 : bytes < 1e6 ? 1 : bytes < 1e9 ? 2 : 3;
  const value = bytes / 1000 ** step;
  return `${value < 10 && step ? value.toFixed(1) : Math.round(value)} ${['B', 'kB', 'MB', 'GB'][step]}`;
}

export function duration(seconds) {
  if (seconds < 120) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

// ---- Keys. A key is a string with one character per byte. So binary keys need no special treatment,
// and < is the order of the store.

const binary = bytes => Array.from(bytes, byte => String.fromCharCode(byte)).join('');
const isASCII = text => /^[\0-\x7f]*$/.test(text);
export const toKey = text => (isASCII(text) ? text : binary(new TextEncoder().encode(text)));
export const keyOf = entry => (entry.key === undefined ? atob(entry.key_b64) : toKey(entry.key));
export const parentsOf = key =>
  key
    .split('/')
    .slice(0, -1)
    .map((_, i, parts) => parts.slice(0, i + 1).join('/') + '/');

export function keyText(key) {
  // readable; bytes that are not text are shown as \xff
  try {
    const text = isASCII(key)
      ? key
      : new TextDecoder('utf-8', {fatal: true}).decode(Uint8Array.from(key, c => c.charCodeAt(0)));
    return text.replace(/[\0-\x1f\x7f]/g, escape);
  } catch {
    return key.replace(/[^ -~]/g, escape);
  }
}

const hexOf = c => c.charCodeAt(0).toString(16).padStart(2, '0');
const escape = c => `\\x${hexOf(c)}`;

export function keyPath(key) {
  // browsers and curl resolve the dots in a/../b, unless the slashes are encoded
  const dots = /(^|\/)\.\.?(\/|$)/.test(key);
  return key.replace(dots ? /[^\w.~-]/g : /[^\w.~/-]/g, c => `%${hexOf(c)}`);
}

export const keyOfPath = path => path.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));

export function query(options) {
  // undefined options are omitted
  return Object.entries(options)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${keyPath(String(value)).replaceAll('/', '%2F')}`)
    .join('&');
}

export const address = () => home.url || location.origin;

// curl returns the start of a curl command for this member, with the options for TLS and the token.
export const curl = () =>
  'curl' +
  (location.protocol === 'https:' ? ' --cacert ca.pem' : '') +
  (sessionStorage.getItem('token') ? ' -H "Authorization: Bearer $PONTOON_TOKEN"' : '');

// example returns commands that write and read a key.
export function example(key) {
  const url = `${address()}/v1/kv/${keyPath(key)}`;
  return `${curl()} -X PUT -d hello ${url}\n${curl()} ${url}`;
}

// ---- Requests. They go to one member: the one that serves this page or, if that one fails, another one.

// home is this member. url is empty for the one that serves the page. unavailable is the member's reason for rejecting
// the latest watch with 503, or empty.
export const home = {id: 0, url: '', heard: Date.now(), status: null, stale: false, unavailable: '', onToken: null};

const silent = () => {
  throw Object.assign(new Error('the member is not responding'), {silent: true});
};

export async function call(path, {url = home.url, ...options} = {}) {
  const headers = {Accept: 'application/json', ...options.headers},
    token = sessionStorage.getItem('token');
  if (token) headers.Authorization = `Bearer ${token}`;
  const request = {signal: AbortSignal.timeout(7000), cache: 'no-store', ...options, headers};
  const answer = await fetch(url + path, request).catch(silent);
  const problem = answer.ok ? null : await answer.json().catch(() => ({}));
  if (answer.status >= 500 && !problem.code) silent(); // sent by a proxy that cannot reach the member
  home.heard = Date.now();
  if (answer.ok) return answer;
  const message = problem.detail || problem.title || answer.statusText || `status ${answer.status}`;
  if (answer.status === 401) home.onToken(token && message);
  throw Object.assign(new Error(message), problem, {status: answer.status});
}

export const get = async (path, options) => (await call(path, options)).text().then(parse).catch(silent);

// parse is JSON.parse with exact member IDs. They have up to 64 bits, but a number has only 53, so longer IDs become
// strings. The pattern cannot match inside a string, where quotes are escaped.
function parse(json) {
  const quoteIfLong = (field, name, id) => (Number.isSafeInteger(+id) ? field : `${name}"${id}"`);
  return JSON.parse(json.replace(/("(?:id|leader|vote)":\s*)(\d+)/g, quoteIfLong));
}

// byID orders members or their statuses.
export const byID = (a, b) => Number(BigInt(a.id) - BigInt(b.id));

// isLongID reports whether a member ID needs more space than a digit or two, as the IDs from etcd do.
export const isLongID = id => String(id).length > 2;

// explain returns the reason for a failed request, and what to do about it, as the end of a sentence.
export const explain = error => (error.hint ? `${error.message}; ${error.hint}.` : `${error.message}.`);

// list reads this member's data without asking the leader. Newer changes arrive with the watch.
export const list = options => get(`/v1/kv?${query({...options, consistency: 'stale'})}`);

// entries reads the entries from the first to the last key, or only the first.
export const entries = async (first, last = first) => (await list({start: first, end: `${last}\0`})).items;

// once returns an Idempotency-Key, so that the browser can repeat a request safely.
export const once = () => ({'Idempotency-Key': crypto.getRandomValues(new Uint32Array(4)).join('-')});

export function write(method, key, {body, options = '', headers} = {}) {
  return call(`/v1/kv/${keyPath(key)}${options}`, {
    method,
    body,
    headers: {...once(), ...headers},
  });
}

// watch calls onMessage for each message of a watch, until the watch ends or is aborted.
export async function watch(options, signal, onMessage) {
  const answer = await call(`/v1/watch?${options}`, {signal}).catch(error => {
    if (error.status === 503) home.unavailable = error.message;
    throw error;
  });
  home.unavailable = '';
  const stream = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = '', part = await stream.read(); !part.done; part = await stream.read()) {
    const lines = (rest + part.value).split('\n');
    rest = lines.pop();
    for (const line of lines) onMessage(JSON.parse(line));
  }
}
