// Values as text, JSON or hex, and the differences between two values.

import {el, narrow, plural} from './lib.js';

export const bytesOf = entry =>
  entry.value === undefined
    ? Uint8Array.from(atob(entry.value_b64 || ''), c => c.charCodeAt(0))
    : new TextEncoder().encode(entry.value);
export const isJSON = entry => {
  try {
    return typeof JSON.parse(entry.value) === 'object';
  } catch {
    return false;
  }
};
export const bestFormat = entry => (entry.value === undefined ? 'hex' : isJSON(entry) ? 'json' : 'text');
export const isPlain = entry => entry.value !== undefined && !entry.value.includes('\r'); // text fields preserve it

export function asText(entry, format = bestFormat(entry)) {
  if (format === 'json') return pretty(entry.value);
  return format === 'hex' ? hex(bytesOf(entry)) : (entry.value ?? new TextDecoder().decode(bytesOf(entry)));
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

function hex(bytes) {
  const width = narrow.matches ? 8 : 16,
    lines = [];
  for (let at = 0; at < Math.min(bytes.length, 65536); at += width) {
    const part = [...bytes.subarray(at, at + width)];
    const text = part.map(byte => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '·')).join('');
    lines.push(
      `${at.toString(16).padStart(4, '0')}  ${part
        .map(byte => byte.toString(16).padStart(2, '0'))
        .join(' ')
        .padEnd(width * 3)} ${text}`,
    );
  }
  return lines.join('\n') + (bytes.length > 65536 ? '\n… only the first 64 KiB are shown' : '');
}

function linesOf(entry) {
  // without indentation and commas for JSON
  if (!entry) return [];
  const lines = asText(entry).split('\n');
  return isJSON(entry) ? lines.map(line => line.trim().replace(/,$/, '')) : lines;
}

// diff returns the lines that differ between two versions, based on their longest common subsequence.
export function diff(before, after) {
  const a = linesOf(before),
    b = linesOf(after),
    lines = [];
  if (a.length * b.length > 250000)
    return [el('p', {className: 'quiet'}, `${plural(b.length, 'line')}, too many to compare`)];
  const common = Array.from({length: a.length + 1}, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--)
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (i < a.length && j < b.length && a[i] === b[j]) {
      i++;
      j++;
    } else if (i < a.length && (j === b.length || common[i + 1][j] >= common[i][j + 1]))
      lines.push(el('del', {}, a[i++]));
    else lines.push(el('ins', {}, b[j++]));
  }
  if (!lines.length) {
    const text = before.value === after.value ? 'Written again with the same value' : 'Only the formatting differs';
    return [el('p', {className: 'quiet'}, text)];
  }
  return lines.length <= 12
    ? lines
    : [...lines.slice(0, 12), el('p', {className: 'quiet'}, `and ${plural(lines.length - 12, 'more line')}`)];
}
