// The lines that differ between two texts, found with Myers' algorithm. Its cost depends mostly on the number of
// differences, so long texts with few changes are cheap.

/** @typedef {{index: number, isAdded: boolean}} Change index is that of the line in its own text */

// maxEdits limits the search. Beyond it, all lines from the first to the last difference count as replaced.
const maxEdits = 1000;

/**
 * changedLines returns the lines to remove from before, and the lines to add, to get after.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Change[]}
 */
export function changedLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let head = 0;
  while (head < shorter && before[head] === after[head]) head++;
  let tail = 0;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;

  const a = before.slice(head, before.length - tail);
  const b = after.slice(head, after.length - tail);
  const changes = fewestChanges(a, b) ?? [
    ...a.map((_, index) => ({index, isAdded: false})),
    ...b.map((_, index) => ({index, isAdded: true})),
  ];
  return changes.map(({index, isAdded}) => ({index: head + index, isAdded}));
}

/**
 * A Path is a way to turn the first lines of a into the first lines of b. Paths share their earlier steps.
 * @typedef {object} Path
 * @property {number} x how many lines of a it has used
 * @property {number} y how many lines of b it has used
 * @property {Change} [change] its last change; the empty path has none
 * @property {Path} [previous] the path before that change
 */

/**
 * fewestChanges returns the shortest list of changes from a to b, or null if it is longer than maxEdits. The first
 * lines of a and b must differ.
 * @param {string[]} a
 * @param {string[]} b
 * @returns {Change[] | null}
 */
function fewestChanges(a, b) {
  /** @type {Path[]} paths[i] is the path that gets furthest with the current number of changes, i of them additions */
  let paths = [{x: 0, y: 0}];
  while (paths.length <= maxEdits) {
    const complete = paths.find(path => path.x === a.length && path.y === b.length);
    if (complete) return changesOf(complete);
    const shorter = paths;
    paths = Array.from({length: shorter.length + 1}, (_, i) => extend(a, b, shorter[i], shorter[i - 1]));
  }
  return null;
}

/**
 * extend removes a line after one path, or adds a line after the other, whichever gets further. It then skips the lines
 * that are equal. At least one of the paths exists. A path that leaves a or b is harmless: it never becomes complete.
 * @param {string[]} a
 * @param {string[]} b
 * @param {Path} removing
 * @param {Path} adding
 * @returns {Path}
 */
function extend(a, b, removing, adding) {
  const isAdded = !removing || adding?.x > removing.x;
  const previous = isAdded ? adding : removing;
  const change = {index: isAdded ? previous.y : previous.x, isAdded};
  const path = {x: previous.x + Number(!isAdded), y: previous.y + Number(isAdded), change, previous};
  while (path.x < a.length && a[path.x] === b[path.y]) {
    path.x++;
    path.y++;
  }
  return path;
}

/**
 * @param {Path} path
 * @returns {Change[]}
 */
function changesOf(path) {
  const changes = [];
  for (let step = path; step.change && step.previous; step = step.previous) changes.push(step.change);
  return changes.reverse();
}
