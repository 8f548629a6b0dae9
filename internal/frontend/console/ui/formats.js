// Values as text, readable strings, JSON or hex, and the differences between two values.

import {drawLines, revealButton} from './difflines.js';
import {el, formatSize, narrowScreen} from './lib.js';
import {escapeStrayBytes, textOf} from './text.js';

const maxShownBytes = 64 << 10; // how much of a value is shown as strings or hex
const maxSummaryLength = 90;
const maxShownDiffLines = 12;

// bytesOf returns the first maxBytes bytes of an entry's value.
export function bytesOf(entry, maxBytes = Infinity) {
  if (entry.value !== undefined) return new TextEncoder().encode(entry.value).subarray(0, maxBytes);
  const decoded = atob(entry.value_b64 || '');
  return Uint8Array.from(decoded.slice(0, maxBytes), char => char.charCodeAt(0));
}

export const haveSameValue = (a, b) => a.value === b.value && a.value_b64 === b.value_b64;

// isLong reports whether a value is too long to be shown completely as strings or hex.
const isLong = entry => bytesOf(entry, maxShownBytes + 1).length > maxShownBytes;

// isJSON reports whether a value is a JSON object, a JSON array or null.
export function isJSON(entry) {
  try {
    return typeof JSON.parse(entry.value) === 'object';
  } catch {
    return false;
  }
}

// brokenJSONReason returns the parser's error message if before is a JSON object or array and after is not valid JSON.
// Otherwise it returns ''. Either entry may be null.
export function brokenJSONReason(before, after) {
  if (!before || !after || !isJSON(before)) return '';
  if (after.value === undefined) return 'The value is not UTF-8';
  try {
    JSON.parse(after.value);
    return '';
  } catch (error) {
    return error.message;
  }
}

export const isBinary = entry => textOf(entry) === null;

// isPlain reports whether a text field would preserve a value. Text fields replace carriage returns and stray bytes.
export const isPlain = entry => textOf(entry) === entry.value && !entry.value.includes('\r');

// bestFormat returns the format in which a value is easiest to read: text, json or hex.
export function bestFormat(entry) {
  if (isBinary(entry)) return stringsOf(entry).length ? 'text' : 'hex';
  return isJSON(entry) ? 'json' : 'text';
}

// asText returns a value in the format text, json or hex. The text of a binary value is its strings, one per line.
export function asText(entry, format = bestFormat(entry)) {
  if (format === 'json') return indentJSON(entry.value);
  if (format === 'text' && !isBinary(entry)) return escapeStrayBytes(textOf(entry));
  const lines = format === 'hex' ? hexLines(bytesOf(entry, maxShownBytes)) : stringsOf(entry);
  if (isLong(entry)) lines.push('… only the first 64 KiB are shown');
  return lines.join('\n');
}

// summarizeValue returns the beginning of an entry's value, on one line.
export function summarizeValue(entry) {
  if (isBinary(entry)) return `binary, ${formatSize(bytesOf(entry).length)}`;
  const text = textOf(entry);
  const start = escapeStrayBytes(text.slice(0, maxSummaryLength)).replace(/\s+/g, ' ');
  return text.length > maxSummaryLength ? `${start}…` : start;
}

// stringsOf returns the runs of at least three printable characters. Shorter runs are mostly tags and lengths.
function stringsOf(entry) {
  const text = new TextDecoder().decode(bytesOf(entry, maxShownBytes));
  return text.match(/[^\p{C}\p{Zl}\p{Zp}\ufffd]{3,}/gu) ?? [];
}

// compactJSON removes the white space between JSON tokens. It avoids parsing, which would change long numbers.
const compactJSON = json => json.replace(/("(?:[^"\\]|\\.)*")|\s+/g, '$1');

// indentJSON returns JSON with one field or element on each line. Like compactJSON, it works token by token.
function indentJSON(json) {
  const indent = '  ';
  let lineBreak = '\n'; // includes the indentation of the next line
  return compactJSON(json).replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]/g, token => {
    switch (token) {
      case '{':
      case '[':
        lineBreak += indent;
        return token + lineBreak;
      case '}':
      case ']':
        lineBreak = lineBreak.slice(0, -indent.length);
        return lineBreak + token;
      case ',':
        return token + lineBreak;
      case ':':
        return ': ';
      default:
        return token;
    }
  });
}

const toHex = (value, digits) => value.toString(16).padStart(digits, '0');
const isPrintableASCII = byte => byte >= 0x20 && byte < 0x7f;

// hexLines returns the lines of a hex dump. Each line has an offset, bytes in hex, and the same bytes as text.
function hexLines(bytes) {
  const bytesPerLine = narrowScreen.matches ? 8 : 16;
  const hexWidth = bytesPerLine * 'ff '.length;
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += bytesPerLine) {
    const lineBytes = [...bytes.subarray(offset, offset + bytesPerLine)];
    const hex = lineBytes.map(byte => toHex(byte, 2)).join(' ');
    const text = lineBytes.map(byte => (isPrintableASCII(byte) ? String.fromCharCode(byte) : '·')).join('');
    lines.push(`${toHex(offset, 4)}  ${hex.padEnd(hexWidth)} ${text}`);
  }
  return lines;
}

// ---- Differences.

// jsonLines splits valid or broken JSON into one line per field or element, without indentation.
function jsonLines(text) {
  const withLineBreaks = text.replace(/"(?:[^"\\\n]|\\.)*"?|\{\}|\[\]|[{}[\],]|:\s*/g, token => {
    if (['{', '[', ','].includes(token)) return `${token}\n`;
    if (['}', ']'].includes(token)) return `\n${token}`;
    return token.startsWith(':') ? ': ' : token;
  });
  const lines = withLineBreaks.split('\n').map(line => line.trim());
  return lines.filter(Boolean);
}

// resemblesJSON reports whether a value begins like a JSON object, array or string, even if it is not valid.
const resemblesJSON = entry => !isBinary(entry) && /^\s*[{["]/.test(textOf(entry));

// splitterFor returns one function that splits all the entries into lines, so that equal parts yield equal lines.
// Commas are ignored only if all values are valid JSON, because a comma may be what breaks a value.
function splitterFor(entries) {
  if (entries.every(isJSON)) return entry => indentJSON(entry.value).replaceAll(',\n', '\n').split('\n');
  if (entries.some(isJSON) && entries.every(resemblesJSON)) return entry => jsonLines(textOf(entry));
  return entry => (isBinary(entry) ? stringsOf(entry) : textOf(entry).split('\n'));
}

const note = text => el('p', {className: 'quiet'}, text);

// diff returns elements that show how two versions differ, at first with at most maxLines changed lines. One of the
// versions may be null.
export function diff(before, after, maxLines = maxShownDiffLines) {
  if (before && after && haveSameValue(before, after)) return [note('Written again with the same value')];

  const entries = [before, after].filter(Boolean);
  if (!entries.some(isBinary)) return diffLines(before, after, maxLines);

  // The strings in an image are noise, but those in a protobuf message are its fields.
  const sizes = entries.map(entry => `${isBinary(entry) ? 'binary' : 'text'}, ${formatSize(bytesOf(entry).length)}`);
  const button = revealButton('Show strings', () => diffLines(before, after, maxLines));
  return [el('span', {className: 'quiet'}, `${sizes.join(' → ')} `), button];
}

function diffLines(before, after, maxLines) {
  const entries = [before, after].filter(Boolean);
  const split = splitterFor(entries);
  const lines = drawLines(before ? split(before) : [], after ? split(after) : [], maxLines);
  const binaries = entries.filter(isBinary);
  if (binaries.some(isLong)) return [...lines, note('Binary: only the strings in the first 64 KiB are compared')];
  if (lines.length) return [...lines, ...describeEncoding(entries)];
  if (entries.length === 1) return [el(after ? 'ins' : 'del', {}, summarizeValue(entries[0]))];
  return [note(binaries.length ? 'Binary: only unreadable bytes differ' : 'Only the formatting differs')];
}

// describeEncoding returns a note if the lines of a difference are not exactly those of the values.
function describeEncoding(entries) {
  if (entries.some(isBinary)) return [note('Binary: only the readable strings are shown')];
  const hasStrayBytes = entries.some(entry => entry.value === undefined);
  return hasStrayBytes ? [note('Bytes that are not UTF-8 are shown as escapes, such as \\xff')] : [];
}
