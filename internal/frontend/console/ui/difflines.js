// Draws the differences between two lists of lines: the changed lines, and enough of the others to tell where they are.

import {el, escapeInvisible, plural, warning} from './lib.js';
import {Comparer} from './linediff.js';
import {findMarks} from './marks.js';
import {escapeStrayBytes} from './text.js';

/** @import {Block} from './linediff.js' */
/** @typedef {{before: string, after: string}} Replacement */

/**
 * @typedef {object} Line
 * @property {string} text
 * @property {'del' | 'ins' | 'div'} tag div for an unchanged line
 * @property {Replacement} [replacement] shared with the line that it replaces, or that replaces it
 */

const contextLines = 3; // on each side of a change
const maxShownMarks = 100; // of one line, at first
const expansionFactor = 100; // how many times as many lines or marks a click shows
const maxRunLength = 1000; // longer parts of a line are abridged
const keptRunLength = 100; // characters at each end of an abridged part

const inexactLines =
  'The comparison has given up, because there are too many differences: some lines that are shown as removed and ' +
  'added have not changed.';
const inexactMarks = 'The comparison within lines has given up: some marks include text that has not changed.';

/**
 * drawLines returns the elements for at most limit changed lines, and a button that shows more. It returns no elements
 * if the lists are equal.
 * @param {string[]} before
 * @param {string[]} after
 * @param {number} limit
 * @returns {HTMLElement[]}
 */
export function drawLines(before, after, limit) {
  const comparer = new Comparer();
  const elements = drawPart(mergeLines(before, after, comparer.compare(before, after)), limit);
  return comparer.hasGivenUp ? [warning(inexactLines), ...elements] : elements;
}

/**
 * mergeLines returns all lines of both lists in order. In a block of changes, the removed lines come first.
 * @param {string[]} before
 * @param {string[]} after
 * @param {Block[]} blocks
 * @returns {Line[]}
 */
function mergeLines(before, after, blocks) {
  /** @type {Line[]} */
  const lines = [];
  let next = 0; // the first line of before that is not in lines yet
  for (const {oldStart, oldEnd, newStart, newEnd} of blocks) {
    const removed = before.slice(oldStart, oldEnd);
    const added = after.slice(newStart, newEnd);
    const replacements = removed.slice(0, added.length).map((text, i) => ({before: text, after: added[i]}));
    for (const text of before.slice(next, oldStart)) lines.push({text, tag: 'div'});
    for (const [i, text] of removed.entries()) lines.push({text, tag: 'del', replacement: replacements[i]});
    for (const [i, text] of added.entries()) lines.push({text, tag: 'ins', replacement: replacements[i]});
    next = oldEnd;
  }
  for (const text of before.slice(next)) lines.push({text, tag: 'div'});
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
  const comparer = new Comparer();
  /** @type {Map<Replacement, Block[]>} both lines of a replacement need its marks */
  const marks = new Map();
  /** @type {(replacement: Replacement) => Block[]} */
  const marksOf = replacement => {
    const found = marks.get(replacement) ?? findMarks(comparer, replacement.before, replacement.after);
    marks.set(replacement, found);
    return found;
  };
  /** @type {HTMLElement[]} */
  const elements = [];
  for (const [i, line] of lines.entries()) {
    if (shown.has(i)) elements.push(drawLine(line, marksOf));
    else if (i === 0 || shown.has(i - 1)) elements.push(el('div', {className: 'gap'}, '⋯'));
  }
  if (comparer.hasGivenUp) elements.unshift(warning(inexactMarks));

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
 * drawLine marks the parts in which a line differs from its counterpart, so that they can be found in a long line.
 * @param {Line} line
 * @param {(replacement: Replacement) => Block[]} marksOf
 * @returns {HTMLElement}
 */
function drawLine({text, tag, replacement}, marksOf) {
  const marks = (replacement ? marksOf(replacement) : []).map(mark =>
    tag === 'del' ? {start: mark.oldStart, end: mark.oldEnd} : {start: mark.newStart, end: mark.newEnd},
  );
  return el(tag, {}, drawMarks(text, 0, marks, maxShownMarks));
}

/**
 * drawMarks returns a line from an offset on. After limit marks, it ends with a button that shows more.
 * @param {string} text
 * @param {number} offset
 * @param {{start: number, end: number}[]} marks those after the offset
 * @param {number} limit
 * @returns {DocumentFragment}
 */
function drawMarks(text, offset, marks, limit) {
  const fragment = new DocumentFragment();
  let next = offset; // the offset of the text that is not in fragment yet
  for (const {start, end} of marks.slice(0, limit)) {
    const marked = el('mark', {}, ...abridge(escapeInvisible(text.slice(start, end))));
    fragment.append(...abridge(text.slice(next, start)), marked);
    next = end;
  }
  const rest = marks.slice(limit);
  if (rest.length) {
    const nextLimit = maxShownMarks * expansionFactor;
    const label = ` … Show ${plural(Math.min(rest.length, nextLimit), 'more change')}`;
    fragment.append(revealButton(label, () => [drawMarks(text, next, rest, nextLimit)]));
  } else {
    fragment.append(...abridge(text.slice(next)));
  }
  return fragment;
}

/**
 * abridge replaces the middle of a long text with a button that shows it.
 * @param {string} part
 * @returns {(Node | string)[]}
 */
function abridge(part) {
  const text = escapeStrayBytes(part);
  if (text.length <= maxRunLength) return [text];
  const characters = [...text];
  const start = characters.splice(0, keptRunLength).join('');
  const end = characters.splice(-keptRunLength).join('');
  const label = ` … ${plural(characters.length, 'more character')} … `;
  return [start, revealButton(label, () => [text.slice(start.length, -end.length)]), end];
}
