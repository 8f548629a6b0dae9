// The text of a value, even if some of its bytes are not UTF-8, as in a file that was once saved as Latin-1.
//
// Such a stray byte becomes a lone surrogate, which valid UTF-8 never yields. So two texts are equal only if their
// bytes are, and a stray byte differs from text that merely looks like its escape.

/** @typedef {{value?: string, value_b64?: string}} Entry */

const strayByteBase = 0xdc00;
const maxStrayShare = 0.25; // of a text's bytes; in compressed or encrypted data, the share is about 0.4

// Small protobuf messages are often valid UTF-8, but they have control characters other than white space and escape.
const controlCharacter = /[\0-\x08\x0e-\x1a\x1c-\x1f]/;

// nonASCII matches the UTF-8 of one character, or otherwise a stray byte, in a string with one character per byte.
const nonASCII = new RegExp(
  [
    /[\xc2-\xdf][\x80-\xbf]/,
    /(?:\xe0[\xa0-\xbf]|\xed[\x80-\x9f]|[\xe1-\xec\xee\xef][\x80-\xbf])[\x80-\xbf]/,
    /(?:\xf0[\x90-\xbf]|\xf4[\x80-\x8f]|[\xf1-\xf3][\x80-\xbf])[\x80-\xbf]{2}/,
    /[\x80-\xff]/,
  ]
    .map(pattern => pattern.source)
    .join('|'),
  'g',
);

/** @type {WeakMap<Entry, string | null>} */
const decoded = new WeakMap();

/**
 * textOf returns the text of an entry's value, or null if the value is binary.
 * @param {Entry} entry
 * @returns {string | null}
 */
export function textOf(entry) {
  if (entry.value !== undefined) return controlCharacter.test(entry.value) ? null : entry.value;
  if (!entry.value_b64) return null;
  if (!decoded.has(entry)) decoded.set(entry, decode(atob(entry.value_b64)));
  return decoded.get(entry) ?? null;
}

/**
 * @param {string} bytes one character per byte
 * @returns {string | null}
 */
function decode(bytes) {
  if (controlCharacter.test(bytes)) return null;
  let strayCount = 0;
  const text = bytes.replace(nonASCII, sequence => {
    const codes = [...sequence].map(byte => byte.charCodeAt(0));
    if (codes.length > 1) return decodeURIComponent(codes.map(code => `%${code.toString(16)}`).join(''));
    strayCount++;
    return String.fromCharCode(strayByteBase + codes[0]);
  });
  return strayCount > bytes.length * maxStrayShare ? null : text;
}

/**
 * escapeStrayBytes prepares a text for display. It shows each stray byte as an escape such as \xe9.
 * @param {string} text
 * @returns {string}
 */
export const escapeStrayBytes = text =>
  text.replace(/[\udc80-\udcff]/gu, stray => `\\x${(stray.charCodeAt(0) - strayByteBase).toString(16)}`);
