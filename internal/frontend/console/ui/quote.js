// Quoting for commands that users paste into a shell. internal/base/shell explains the rules.

// quote returns word as a single shell argument. Each character of word represents one byte.
export function quote(word, isWindows) {
  const text = decode(word);
  if (text === null || /\p{Cc}/u.test(text)) return quoteBinary(word);
  return isWindows ? quoteWindows(text) : quoteUnix(text);
}

// decode returns the text of a word, or null if the word is not valid UTF-8.
function decode(word) {
  const bytes = Uint8Array.from(word, byte => byte.charCodeAt(0));
  try {
    return new TextDecoder('utf-8', {fatal: true, ignoreBOM: true}).decode(bytes);
  } catch {
    return null;
  }
}

function quoteUnix(text) {
  if (/^[\w/.,:@+-][\w/.,:@%+=-]*$/.test(text)) return text;
  return `'${text.replace(/['\\]/g, "'\\$&'")}'`;
}

function quoteWindows(text) {
  if (/^([\w/][\w/.:+-]*|--[a-z][a-z-]*)$/.test(text)) return text;
  const asExpression = special => `$([char]${special.charCodeAt(0)})`;
  return `"${text.replace(/["“”„$`%!]|\\$/g, asExpression)}"`;
}

function quoteBinary(word) {
  const inOctal = byte => `\\${byte.charCodeAt(0).toString(8).padStart(3, '0')}`;
  return `$'${word.replace(/[^\w/.,:@+-]/g, inOctal)}'`;
}
