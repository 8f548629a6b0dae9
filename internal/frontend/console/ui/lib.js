// Shared code: small helpers, keys as bytes, and requests to the member that serves this page.

export const narrowScreen = matchMedia('(max-width: 760px)');
export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms));

// ---- DOM nodes.

// removedViews holds the parts of the page that login.js has removed. Late responses are drawn there, unseen.
export const removedViews = new DocumentFragment();

// $ returns the element with an ID.
/** @type {(id: string) => HTMLElement} */
export const $ = id => document.getElementById(id) ?? removedViews.getElementById(id);

// el creates an element.
export function el(tag, properties = {}, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

// warning returns a paragraph that stands out.
export const warning = text => el('p', {className: 'warning'}, text);

// setText changes a node only if its text differs, so that screen readers do not repeat it.
export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

const highlightMs = 1500;
const highlights = new WeakMap(); // the latest animation of each node

// highlight gives a fading color to a node that changed ageMs ago. If part is given, only that part's text is colored.
export function highlight(node, ageMs = 0, part = null) {
  highlights.get(node)?.cancel();
  if (ageMs > highlightMs) return;
  const animation = part
    ? part.animate({color: ['var(--accent)', 'var(--quiet)']}, highlightMs)
    : node.animate({backgroundColor: ['var(--tint)', 'transparent']}, highlightMs);
  animation.currentTime = ageMs;
  highlights.set(node, animation);
}

// ---- Numbers as text.

const integerFormat = new Intl.NumberFormat('en', {maximumFractionDigits: 0});
export const formatNumber = n => integerFormat.format(n);
export const plural = (n, noun) => `${formatNumber(n)} ${noun}${n === 1 ? '' : 's'}`;
export const inWords = n => ['no', 'one', 'two', 'three', 'four', 'five', 'six', 'seven'][n] || String(n);

// formatSize returns text such as "1.5 kB".
export function formatSize(bytes) {
  const units = ['B', 'kB', 'MB', 'GB'];
  let exponent = 0;
  while (exponent < units.length - 1 && bytes >= 1000 ** (exponent + 1)) exponent++;
  const value = bytes / 1000 ** exponent;
  const digits = value < 10 && exponent > 0 ? value.toFixed(1) : Math.round(value);
  return `${digits} ${units[exponent]}`;
}

// formatDuration returns text such as "3 min".
export function formatDuration(seconds) {
  const minutes = seconds / 60;
  const hours = seconds / 3600;
  if (minutes < 2) return `${Math.max(0, Math.round(seconds))} s`;
  if (minutes < 90) return `${Math.round(minutes)} min`;
  if (hours < 48) return `${Math.round(hours)} h`;
  return `${Math.round(hours / 24)} days`;
}

// ---- Keys. A key is a string with one character per byte, so binary keys need no special treatment, and the <
// operator orders keys as the store does.

const bytesToKey = bytes => Array.from(bytes, byte => String.fromCharCode(byte)).join('');
const keyToBytes = key => Uint8Array.from(key, character => character.charCodeAt(0));
const isASCII = text => /^[\0-\x7f]*$/.test(text);
const hexOf = character => character.charCodeAt(0).toString(16).padStart(2, '0');
const escapeByte = character => `\\x${hexOf(character)}`;

// toKey returns the key that consists of the UTF-8 bytes of text.
export const toKey = text => (isASCII(text) ? text : bytesToKey(new TextEncoder().encode(text)));

// keyOf returns the key of an entry in a response.
export const keyOf = entry => (entry.key === undefined ? atob(entry.key_b64) : toKey(entry.key));

// parentsOf returns a key's prefixes that end with a slash, shortest first.
export function parentsOf(key) {
  const segments = key.split('/').slice(0, -1);
  return segments.map((_, i) => `${segments.slice(0, i + 1).join('/')}/`);
}

/**
 * escapeInvisible replaces the characters that look like nothing or like an ordinary space, such as a carriage return.
 * @param {string} text
 * @returns {string}
 */
export function escapeInvisible(text) {
  /** @type {(character: string) => string} */
  const asCode = character => `\\u{${character.codePointAt(0)?.toString(16)}}`;
  return text.replace(/(?! )[\p{Cc}\p{Cf}\p{Z}]/gu, asCode);
}

// keyText returns a key for display. Bytes that are not text are shown as \xff, invisible characters as \u{feff}, and
// easily missed spaces as ␣.
export function keyText(key) {
  return escapeInvisible(decodeKey(key)).replace(/ {2,}|(?<=^|\/) | (?=\/|$)/g, spaces => '␣'.repeat(spaces.length));
}

// decodeKey is like keyText, but keeps spaces and invisible characters.
export function decodeKey(key) {
  try {
    const text = isASCII(key) ? key : new TextDecoder('utf-8', {fatal: true, ignoreBOM: true}).decode(keyToBytes(key));
    return text.replace(/[\0-\x1f\x7f]/g, escapeByte);
  } catch {
    return key.replace(/[^ -~]/g, escapeByte);
  }
}

// keyPath percent-encodes a key, except for its slashes.
export const keyPath = key => key.replace(/[^\w.~/-]/g, character => `%${hexOf(character)}`);

// keyOfPath is the inverse of keyPath.
export const keyOfPath = path => path.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));

// query returns a query string without the question mark. It omits undefined options.
export function query(options) {
  return Object.entries(options)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${keyPath(String(value)).replaceAll('/', '%2F')}`)
    .join('&');
}

// Proxies and browsers merge repeated slashes in a path, resolve the segments . and .., and reject NUL. They leave the
// query alone. The rule is that of FitsInPath, in api/target.go.
const fitsInPath = key => !/^\/|\/\/|\0|(^|\/)\.\.?(\/|$)/.test(key);

// target returns the path and the query of a request. name follows base, or is in the query as the given option.
function target(base, option, name, options) {
  const path = fitsInPath(name) ? base + keyPath(name) : base;
  const queryString = query(fitsInPath(name) ? options : {[option]: name, ...options});
  return queryString ? `${path}?${queryString}` : path;
}

// keyTarget returns the path and the query of a request for a key.
export const keyTarget = (key, options = {}) => target('/v1/kv/', 'key', key, options);

// tokenTarget is like keyTarget, for the token with a name.
export const tokenTarget = name => target('/v1/tokens/', 'name', toKey(name), {});

// ---- Commands that the user can copy.

// memberURL returns the client URL of the member that the page uses.
export const memberURL = () => currentMember.url || location.origin;

// curlCommand returns the start of a curl command for this member, with the options for TLS and the token.
export function curlCommand() {
  let command = 'curl';
  if (location.protocol === 'https:') command += ' --cacert ca.pem';
  if (sessionStorage.getItem('token')) command += ' -H "Authorization: Bearer $PONTOON_TOKEN"';
  return command;
}

// keyURL returns the URL of a key as an argument of a command.
export function keyURL(key) {
  const url = memberURL() + keyTarget(key);
  return fitsInPath(key) ? url : `"${url}"`; // a shell would expand the question mark
}

// curlExample returns commands that write and read a key.
export function curlExample(key) {
  const url = keyURL(key);
  return `${curlCommand()} -X PUT -d hello ${url}\n${curlCommand()} ${url}`;
}

// ---- Requests. They go to one member: the one that serves this page or, if that one fails, another one.

const requestTimeoutMs = 7000;
const maxSilenceMs = 2500;

// currentMember is the member that receives the requests.
export const currentMember = {
  id: 0,
  url: '', // empty for the member that serves the page
  status: null, // its latest response to GET /v1/status
  respondedAtMs: Date.now(),
  awaitedSinceMs: 0, // when the page first asked for its status after that response; zero if it has not asked
  isStale: false, // its data may be outdated
  unavailableReason: '', // why it rejected the latest watch with status 503; empty if it did not
  watchState: 'none', // 'none', 'working' or 'broken'
  isOtherCluster: false, // it now belongs to a different cluster than the data on the page
};

export const secondsSinceResponse = () => (Date.now() - currentMember.respondedAtMs) / 1000;

// isSilent reports whether the member has stopped responding.
export const isSilent = () =>
  currentMember.awaitedSinceMs > 0 && Date.now() - currentMember.awaitedSinceMs > maxSilenceMs;

// requestError returns the error for a request with the given options. All requests except reads have a method.
const requestError = (options, message, fields) =>
  Object.assign(new Error(message), fields, {isWrite: !!options?.method});

// throwNoResponse throws the error for a request that no member has answered. A proxy may have sent a response instead.
function throwNoResponse(options, response = null) {
  const cause = response ? ` (another server has sent status ${response.status}; check the proxy)` : '';
  throw requestError(options, `the member is not responding${cause}`, {silent: true});
}

// isMemberSuccess reports whether a successful response comes from a member. A proxy can send status 200, too.
function isMemberSuccess(path, options, response) {
  if (response.redirected) return false;
  if (response.type === 'cors') return true; // a member has allowed this origin, but may not expose its headers
  if (/^\/v1\/(kv|txn|watch|changes|undo)\b/.test(path)) return response.headers.has('Kv-Revision');
  const returnsNothing = options.method === 'DELETE' || path === '/v1/leader';
  if (returnsNothing) return response.status === 204;
  const type = response.headers.get('Content-Type') ?? '';
  const returnsJSON = path.startsWith('/v1/') || path.endsWith('.json');
  return type.includes(returnsJSON ? 'json' : 'text/plain');
}

let clusterID; // of the cluster that this page shows

// reloadIfReplaced reloads the page if its data is from another cluster than the one with this ID. It tries only once,
// because the user may choose to stay and copy an unsaved edit.
export function reloadIfReplaced(id) {
  if (currentMember.isOtherCluster) return;
  clusterID ??= id;
  currentMember.isOtherCluster = id !== clusterID;
  if (currentMember.isOtherCluster) location.reload();
}

// rejectOtherCluster throws if a list or a watch comes from another cluster than the data on the page.
function rejectOtherCluster(response) {
  const id = response.headers.get('Kv-Cluster');
  if (!id) return;
  reloadIfReplaced(id);
  if (id === clusterID) return;
  if (!response.bodyUsed) response.body.cancel(); // ends a watch
  throw requestError({}, 'the cluster has been replaced', {status: 410});
}

// isOutcomeUnknown reports whether a failed write may have taken effect anyway.
export const isOutcomeUnknown = error => error.outcome !== 'not_applied' && error.outcome !== 'applied';

// sendRequest sends a request, and returns a successful response. Otherwise it throws an error that has either the
// field silent, or the status and the fields of the response's problem details. Status 401 also dispatches an
// 'unauthorized' event on the window, whose detail is the reason the token was rejected, or null if there was no token.
export async function sendRequest(path, {url = currentMember.url, ...options} = {}) {
  const headers = {Accept: 'application/json', ...options.headers};
  const token = sessionStorage.getItem('token');
  if (token) headers.Authorization = `Bearer ${token}`;
  const settings = {signal: AbortSignal.timeout(requestTimeoutMs), cache: 'no-store', ...options, headers};
  const response = await fetch(url + path, settings).catch(() => throwNoResponse(options));

  const problem = response.ok ? null : await response.json().catch(() => null);
  const isFromMember = response.ok ? isMemberSuccess(path, options, response) : problem?.code && problem.outcome;
  if (!isFromMember) throwNoResponse(options, response);
  if (url === currentMember.url) {
    currentMember.respondedAtMs = Date.now();
    currentMember.awaitedSinceMs = 0;
  }
  rejectOtherCluster(response);
  if (response.ok) return response;

  const detail = problem.detail?.replace(/^the body: /, ''); // the user has not seen the request
  const message = detail || problem.title || response.statusText || `status ${response.status}`;
  if (response.status === 401) dispatchEvent(new CustomEvent('unauthorized', {detail: token && message}));
  throw requestError(options, message, {...problem, status: response.status});
}

// requiredFields has a field that a member's response always has, by method and path. It is for the responses that have
// no revision, and that a proxy's JSON could otherwise pass for.
const requiredFields = {
  'GET /v1/status': 'peers',
  'GET /v1/whoami': 'grants',
  'GET /v1/members': 'members',
  'POST /v1/members': 'id',
  'GET /v1/tokens': 'tokens',
  'POST /v1/tokens': 'token',
};

// getJSON is like sendRequest, but returns the response's JSON.
export async function getJSON(path, options) {
  const response = await sendRequest(path, options);
  const json = await response
    .text()
    .then(parse)
    .catch(() => throwNoResponse(options));
  const field = requiredFields[`${options?.method ?? 'GET'} ${path.split('?')[0]}`];
  if (field && !json?.[field]) throwNoResponse(options, response);
  return json;
}

// parse is like JSON.parse, but keeps member IDs exact. They have up to 64 bits, but a number has only 53, so longer
// IDs become strings. The pattern cannot match inside a string, where quotes are escaped.
function parse(json) {
  const quoteIfLong = (field, name, id) => (Number.isSafeInteger(Number(id)) ? field : `${name}"${id}"`);
  return JSON.parse(json.replace(/("(?:id|leader|vote)":\s*)(\d+)/g, quoteIfLong));
}

// byID orders members or their statuses.
export const byID = (a, b) => Number(BigInt(a.id) - BigInt(b.id));

// isLongID reports whether a member ID needs more space than a digit or two, as IDs from etcd do.
export const isLongID = id => String(id).length > 2;

// explainError returns the reason for a failed request, and what to do about it, as the end of a sentence.
export const explainError = error => (error.hint ? `${error.message}; ${error.hint}.` : `${error.message}.`);

// describeError returns a sentence about a failed request. For a write, it includes the outcome.
export function describeError(error) {
  if (error.isRefusal) return error.message;
  if (!error.isWrite) return `The request failed: ${error.message}.`;
  if (isOutcomeUnknown(error)) return `The change may or may not have been applied: ${error.message}.`;
  return `${error.outcome === 'applied' ? 'Partly applied' : 'Not applied'}: ${error.message}.`;
}

// refusal returns an error with a complete sentence that says why the page does not do something.
export const refusal = sentence => Object.assign(new Error(sentence), {isRefusal: true});

// listKeys reads this member's data without asking the leader. Newer changes arrive with the watch.
export function listKeys(options, requestOptions) {
  return getJSON(`/v1/kv?${query({...options, consistency: 'stale'})}`, requestOptions);
}

// readEntries reads the entries from the key first through the key last, which defaults to first.
export async function readEntries(first, last = first) {
  const page = await listKeys({start: first, end: `${last}\0`});
  return page.items;
}

// idempotencyHeader returns an Idempotency-Key, so that the browser can repeat a request safely.
export const idempotencyHeader = () => ({'Idempotency-Key': crypto.getRandomValues(new Uint32Array(4)).join('-')});

// watch calls onOpen once the member has accepted a watch, and then onMessage for each message, until the watch ends
// or is aborted.
export async function watch(queryOptions, signal, {onOpen, onMessage}) {
  const response = await sendRequest(`/v1/watch?${queryOptions}`, {signal}).catch(error => {
    if (error.status === 503) currentMember.unavailableReason = error.message;
    throw error;
  });
  currentMember.unavailableReason = '';
  onOpen();

  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let partialLine = '';
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (partialLine + chunk.value).split('\n');
    partialLine = lines.pop();
    for (const line of lines) onMessage(JSON.parse(line));
  }
}
