// Values as text, readable strings, JSON or hex, and the differences between two values.

import {el, narrow, plural} from './lib.js';

const shownBytes = 64 << 10; // how much of a value is shown as strings or hex
const shownDifferences = 12; // lines
const maxComparisons = 250000; // pairs of lines

export const bytesOf = (entry, limit = Infinity) =>
  entry.value === undefined
    ? Uint8Array.from(atob(entry.value_b64 || '').slice(0, limit), c => c.charCodeAt(0))
    : new TextEncoder().encode(entry.value).subarray(0, limit);
const isLong = entry => bytesOf(entry, shownBytes + 1).length > shownBytes;

export const isJSON = entry => {
  try {
    return typeof JSON.parse(entry.value) === 'object';
  } catch {
    return false;
  }
};

// brokenJSON returns the parser's error message if before is a JSON object or array and after is not valid JSON.
// Otherwise it returns ''. Either entry may be null.
export function brokenJSON(before, after) {
  if (!before || !after || !isJSON(before)) return '';
  if (after.value === undefined) return 'The value is binary';
  try {
    JSON.parse(after.value);
    return '';
  } catch (error) {
    return error.message;
  }
}

// isBinary reports whether a value is not UTF-8, or has control characters other than white space and escape. The
// encoding alone is not enough, because small protobuf messages are often valid UTF-8.
export const isBinary = entry => entry.value === undefined || /[\0-\x08\x0e-\x1a\x1c-\x1f]/.test(entry.value);
export const isPlain = entry => !isBinary(entry) && !entry.value.includes('\r'); // text fields preserve it

export function bestFormat(entry) {
  if (isBinary(entry)) return stringsOf(entry).length ? 'text' : 'hex';
  return isJSON(entry) ? 'json' : 'text';
}

// asText returns a value in the format text, json or hex. The text of a binary value is its strings, one per line.
export function asText(entry, format = bestFormat(entry)) {
  if (format === 'json') return pretty(entry.value);
  if (format === 'text' && !isBinary(entry)) return entry.value;
  const lines = format === 'hex' ? hexLines(bytesOf(entry, shownBytes)) : stringsOf(entry);
  if (isLong(entry)) lines.push('… only the first 64 KiB are shown');
  return lines.join('\n');
}

// stringsOf returns the runs of at least three printable characters. Shorter runs are mostly tags and lengths.
function stringsOf(entry) {
  const text = new TextDecoder().decode(bytesOf(entry, shownBytes));
  return text.match(/[^\p{C}\p{Zl}\p{Zp}\ufffd]{3,}/gu) ?? [];
}

// JSON is formatted token by token and not parsed, because parsing would change long numbers.
export const compact = json => json.replace(/("(?:[^"\\]|\\.)*")|\s+/g, '$1');

function pretty(json) {
  let line = '\n';
  return compact(json).replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]/g, token => {
    if ('{['.includes(token)) return token + (line += '  ');
    if ('}]'.includes(token)) return (line = line.slice(0, -2)) + token;
    return {',': ',' + line, ':': ': '}[token] || token;
  });
}

function hexLines(bytes) {
  const width = narrow.matches ? 8 : 16,
    lines = [];
  for (let at = 0; at < bytes.length; at += width) {
    const part = [...bytes.subarray(at, at + width)];
    const text = part.map(byte => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '·')).join('');
    lines.push(
      `${at.toString(16).padStart(4, '0')}  ${part
        .map(byte => byte.toString(16).padStart(2, '0'))
        .join(' ')
        .padEnd(width * 3)} ${text}`,
    );
  }
  return lines;
}

// ---- Differences.

// jsonLines splits valid or broken JSON into one line per field or element, without indentation.
function jsonLines(text) {
  const spread = text.replace(/"(?:[^"\\\n]|\\.)*"?|\{\}|\[\]|[{}[\],]|:\s*/g, token => {
    if (['{', '[', ','].includes(token)) return `${token}\n`;
    if (['}', ']'].includes(token)) return `\n${token}`;
    return token.startsWith(':') ? ': ' : token;
  });
  const lines = spread.split('\n').map(line => line.trim());
  return lines.filter(Boolean);
}

const resemblesJSON = entry => !isBinary(entry) && /^\s*[{["]/.test(entry.value);

// splitterFor returns one function that splits all the entries into lines, so that equal parts yield equal lines.
// Commas are ignored only if all values are valid JSON, because a comma may be what breaks a value.
function splitterFor(entries) {
  if (entries.every(isJSON)) return entry => jsonLines(compact(entry.value)).map(line => line.replace(/,$/, ''));
  if (entries.some(isJSON) && entries.every(resemblesJSON)) return entry => jsonLines(entry.value);
  return entry => (isBinary(entry) ? stringsOf(entry) : entry.value.split('\n'));
}

const note = text => el('p', {className: 'quiet'}, text);

// diff returns elements that show how two versions differ. One of the versions may be null.
export function diff(before, after) {
  const isSame = before && after && before.value === after.value && before.value_b64 === after.value_b64;
  if (isSame) return [note('Written again with the same value')];

  const entries = [before, after].filter(Boolean);
  const split = splitterFor(entries);
  const lines = diffLines(before ? split(before) : [], after ? split(after) : []);
  const binaries = entries.filter(isBinary);
  if (binaries.some(isLong)) return [...lines, note('Only the strings in the first 64 KiB are compared')];
  if (lines.length) return lines;
  return [note(binaries.length ? 'Only unreadable bytes differ' : 'Only the formatting differs')];
}

// withoutCommonEnds returns two lists of lines without the lines that both start or end with.
function withoutCommonEnds(a, b) {
  const shorter = Math.min(a.length, b.length);
  let head = 0;
  while (head < shorter && a[head] === b[head]) head++;
  let tail = 0;
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  return [a.slice(head, a.length - tail), b.slice(head, b.length - tail)];
}

// diffLines returns elements for the first lines that differ, based on the longest common subsequence.
function diffLines(before, after) {
  const [a, b] = withoutCommonEnds(before, after);
  if ((a.length + 1) * (b.length + 1) > maxComparisons)
    return [note(`${plural(after.length, 'line')}, too many to compare`)];
  const lines = [];
  const common = Array.from({length: a.length + 1}, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--)
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  for (let i = 0, j = 0; i < a.length || j < b.length; ) {
    if (i < a.length && j < b.length && a[i] === b[j]) {
      i++;
      j++;
    } else if (i < a.length && (j === b.length || common[i + 1][j] >= common[i][j + 1]))
      lines.push(el('del', {}, a[i++]));
    else lines.push(el('ins', {}, b[j++]));
  }
  const omitted = lines.length - shownDifferences;
  return omitted > 0 ? [...lines.slice(0, shownDifferences), note(`and ${plural(omitted, 'more line')}`)] : lines;
}
