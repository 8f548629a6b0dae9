// The parts in which a line differs from the line that replaces it.

/** @import {Block, Comparer} from './linediff.js' */

const minUnmarkedLength = 4; // fewer equal characters between two changes are mostly a coincidence

/** @type {(text: string) => string[]} */
const wordsOf = text => text.match(/[\p{L}\p{N}]+|./gsu) ?? [];

/** @type {(text: string) => string[]} */
const charactersOf = text => [...text];

/**
 * findMarks returns the parts of two lines that differ, as offsets in the lines. It compares words first, because a
 * line has fewer of them, and then the characters of the words that differ.
 * @param {Comparer} comparer
 * @param {string} before
 * @param {string} after
 * @returns {Block[]}
 */
export function findMarks(comparer, before, after) {
  /** @type {(part: Block, split: (text: string) => string[]) => Block[]} */
  const narrow = (part, split) => {
    const oldItems = split(before.slice(part.oldStart, part.oldEnd));
    const newItems = split(after.slice(part.newStart, part.newEnd));
    const oldOffsets = offsetsOf(oldItems, part.oldStart);
    const newOffsets = offsetsOf(newItems, part.newStart);
    return comparer.compare(oldItems, newItems).map(block => ({
      oldStart: oldOffsets[block.oldStart],
      oldEnd: oldOffsets[block.oldEnd],
      newStart: newOffsets[block.newStart],
      newEnd: newOffsets[block.newEnd],
    }));
  };
  const whole = {oldStart: 0, oldEnd: before.length, newStart: 0, newEnd: after.length};
  return joinNeighbors(narrow(whole, wordsOf).flatMap(words => narrow(words, charactersOf)));
}

/**
 * offsetsOf returns where each item begins, and where the last one ends.
 * @param {string[]} items
 * @param {number} start
 * @returns {number[]}
 */
function offsetsOf(items, start) {
  const offsets = [start];
  for (const [i, item] of items.entries()) offsets.push(offsets[i] + item.length);
  return offsets;
}

/**
 * @param {Block[]} marks
 * @returns {Block[]}
 */
function joinNeighbors(marks) {
  /** @type {Block[]} */
  const joined = [];
  for (const mark of marks) {
    const previous = joined.at(-1);
    if (previous && mark.oldStart - previous.oldEnd < minUnmarkedLength) {
      previous.oldEnd = mark.oldEnd;
      previous.newEnd = mark.newEnd;
    } else {
      joined.push(mark);
    }
  }
  return joined;
}
