// Draws the differences between two lists of lines: the changed lines, and enough of the others to tell where they are.

import {el, escapeInvisible, plural} from './lib.js';
import {changedLines} from './linediff.js';

/**
 * @typedef {object} Line
 * @property {string} text
 * @property {'del' | 'ins' | 'div'} tag div for an unchanged line
 * @property {string} [other] the line that it replaces, or that replaces it
 */

const contextLines = 3; // on each side of a change
const expansionFactor = 100; // how many times as many lines a click shows
const maxRunLength = 1000; // longer parts of a line are abridged
const keptRunLength = 100; // characters at each end of an abridged part

/**
 * drawLines returns the elements for at most limit changed lines, and a button that shows more. It returns no elements
 * if the lists are equal.
 * @param {string[]} before
 * @param {string[]} after
 * @param {number} limit
 * @returns {HTMLElement[]}
 */
export const drawLines = (before, after, limit) => drawPart(mergeLines(before, after), limit);

/**
 * mergeLines returns all lines of both lists in order. In a block of changes, the removed lines come first.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Line[]}
 */
function mergeLines(before, after) {
  const changes = changedLines(before, after);
  const removed = new Set(changes.filter(change => !change.isAdded).map(change => change.index));
  const added = new Set(changes.filter(change => change.isAdded).map(change => change.index));
  /** @type {Line[]} */
  const lines = [];
  for (let x = 0, y = 0; x < before.length || y < after.length; x++, y++) {
    /** @type {string[]} */
    const oldBlock = [];
    /** @type {string[]} */
    const newBlock = [];
    while (removed.has(x)) oldBlock.push(before[x++]);
    while (added.has(y)) newBlock.push(after[y++]);
    for (const [i, text] of oldBlock.entries()) lines.push({text, tag: 'del', other: newBlock[i]});
    for (const [i, text] of newBlock.entries()) lines.push({text, tag: 'ins', other: oldBlock[i]});
    if (x < before.length) lines.push({text: before[x], tag: 'div'});
  }
  return lines;
}

/**
 * @param {Line[]} lines
 * @param {number} limit
 * @returns {HTMLElement[]}
 */
function drawPart(lines, limit) {
  const changes = firstChanges(lines, limit);
  if (!changes.size) return [];
  const shown = withContext(lines, changes);
  /** @type {HTMLElement[]} */
  const elements = [];
  for (const [i, line] of lines.entries()) {
    if (shown.has(i)) elements.push(drawLine(line));
    else if (i === 0 || shown.has(i - 1)) elements.push(el('div', {className: 'gap'}, '⋯'));
  }

  const changeCount = lines.filter(line => line.tag !== 'div').length;
  const moreCount = Math.min(changeCount, limit * expansionFactor) - changes.size;
  if (!moreCount) return elements;
  const button = revealButton(`Show ${plural(moreCount, 'more line')}`, () => {
    for (const element of elements) element.remove();
    return drawPart(lines, limit * expansionFactor);
  });
  return [...elements, button];
}

/**
 * revealButton returns a button that replaces itself with the result of draw.
 * @param {string} label
 * @param {() => (Node | string)[]} draw
 * @returns {HTMLElement}
 */
export function revealButton(label, draw) {
  const button = el('button', {type: 'button', className: 'plain'}, label);
  button.onclick = () => {
    for (const node of draw()) button.before(node);
    Object.assign(button.parentElement ?? button, {tabIndex: -1}).focus({preventScroll: true}); // for the keyboard
    button.remove();
  };
  return button;
}

/**
 * firstChanges returns the indexes of at most limit changed lines. Removed and added lines share the limit, so that a
 * long block of one kind does not hide the other.
 * @param {Line[]} lines
 * @param {number} limit
 * @returns {Set<number>}
 */
function firstChanges(lines, limit) {
  const indexes = [...lines.keys()];
  const added = indexes.filter(i => lines[i].tag === 'ins');
  const removed = indexes.filter(i => lines[i].tag === 'del').slice(0, Math.max(limit / 2, limit - added.length));
  return new Set([...removed, ...added.slice(0, limit - removed.length)]);
}

/**
 * withContext adds the unchanged lines that are near a change, or that enclose it according to their indentation. In
 * JSON and YAML, the enclosing lines are the path of the changed field.
 * @param {Line[]} lines
 * @param {Set<number>} changes
 * @returns {Set<number>}
 */
function withContext(lines, changes) {
  const shown = new Set(changes);
  /** @type {{index: number, indent: number}[]} */
  let enclosing = [];
  for (const [index, {text, tag}] of lines.entries()) {
    const indent = text.search(/\S/);
    if (indent >= 0) enclosing = enclosing.filter(outer => outer.indent < indent);
    if (indent >= 0 && tag === 'div') enclosing.push({index, indent});
    if (!changes.has(index)) continue;

    for (const outer of enclosing) shown.add(outer.index);
    for (let near = index - contextLines; near <= index + contextLines; near++) {
      if (lines[near]?.tag === 'div') shown.add(near);
    }
  }
  return shown;
}

/**
 * drawLine marks the part in which a line differs from its counterpart, so that it can be found in a long line.
 * @param {Line} line
 * @returns {HTMLElement}
 */
function drawLine({text, tag, other}) {
  if (other === undefined) return el(tag, {}, ...abridge(text));
  const own = [...text]; // code points, so that no character is split
  const theirs = [...other];
  const shorter = Math.min(own.length, theirs.length);
  let head = 0;
  while (head < shorter && own[head] === theirs[head]) head++;
  let tail = 0;
  while (head + tail < shorter && own.at(-1 - tail) === theirs.at(-1 - tail)) tail++;

  const end = own.length - tail;
  const mark = el('mark', {}, ...abridge(escapeInvisible(own.slice(head, end).join(''))));
  return el(tag, {}, ...abridge(own.slice(0, head).join('')), mark, ...abridge(own.slice(end).join('')));
}

/**
 * abridge replaces the middle of a long text with a button that shows it.
 * @param {string} text
 * @returns {(Node | string)[]}
 */
function abridge(text) {
  if (text.length <= maxRunLength) return [text];
  const characters = [...text];
  const start = characters.splice(0, keptRunLength).join('');
  const end = characters.splice(-keptRunLength).join('');
  const label = ` … ${plural(characters.length, 'more character')} … `;
  return [start, revealButton(label, () => [text.slice(start.length, -end.length)]), end];
}
