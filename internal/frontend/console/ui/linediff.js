// The differences between two lists of lines, words or characters, found with the variant of Myers' algorithm that
// needs only linear space. Its time grows with the square of the number of differences, so long texts with few changes
// are cheap. Items that occur in only one of the lists, such as the lines of a bulk rename, need no search at all.

/**
 * A Block says that before[oldStart:oldEnd] is replaced with after[newStart:newEnd]. One of the two may be empty.
 * @typedef {{oldStart: number, oldEnd: number, newStart: number, newEnd: number}} Block
 */

const maxSteps = 60_000_000; // a few tenths of a second; enough for about 10,000 differences that need a search

// A Comparer finds differences, with one limit on the work for all its comparisons.
export class Comparer {
  stepsLeft = maxSteps;
  hasGivenUp = false; // whether a block may contain items that have not changed

  /**
   * compare returns the blocks that turn before into after, in order. Unless it gives up, they have as few items as
   * possible.
   * @param {string[]} before
   * @param {string[]} after
   * @returns {Block[]}
   */
  compare(before, after) {
    /** @type {Map<string, number>} */
    const ids = new Map();
    /** @type {(item: string) => number} */
    const idOf = item => ids.get(item) ?? ids.set(item, ids.size).size - 1;
    const {head, tail} = equalEnds(before, after);
    const oldIDs = before.slice(head, before.length - tail).map(idOf);
    const newIDs = after.slice(head, after.length - tail).map(idOf);
    const oldIndexes = indexesOfShared(oldIDs, newIDs);
    const newIndexes = indexesOfShared(newIDs, oldIDs);
    const a = Int32Array.from(oldIndexes.map(index => oldIDs[index]));
    const b = Int32Array.from(newIndexes.map(index => newIDs[index]));

    /** @type {Block[]} */
    const blocks = [];
    let oldStart = head;
    let newStart = head;
    /** @type {(oldEnd: number, newEnd: number) => void} */
    const endBlock = (oldEnd, newEnd) => {
      if (oldStart < oldEnd || newStart < newEnd) blocks.push({oldStart, oldEnd, newStart, newEnd});
      oldStart = oldEnd + 1;
      newStart = newEnd + 1;
    };
    this.match(a, b, 0, 0, (x, y) => endBlock(head + oldIndexes[x], head + newIndexes[y]));
    endBlock(before.length - tail, after.length - tail);
    return blocks;
  }

  /**
   * match calls onMatch for each pair of items that stay, in order. a and b begin at the indexes x and y of their
   * lists.
   * @param {Int32Array} a
   * @param {Int32Array} b
   * @param {number} x
   * @param {number} y
   * @param {(x: number, y: number) => void} onMatch
   */
  match(a, b, x, y, onMatch) {
    const {head, tail} = equalEnds(a, b);
    for (let i = 0; i < head; i++) onMatch(x + i, y + i);
    const restA = a.subarray(head, a.length - tail);
    const restB = b.subarray(head, b.length - tail);
    const middle = restA.length && restB.length ? this.findMiddle(restA, restB) : null;
    if (middle) {
      this.match(restA.subarray(0, middle.x), restB.subarray(0, middle.y), x + head, y + head, onMatch);
      this.match(restA.subarray(middle.x), restB.subarray(middle.y), x + head + middle.x, y + head + middle.y, onMatch);
    }
    for (let i = tail; i > 0; i--) onMatch(x + a.length - i, y + b.length - i);
  }

  /**
   * findMiddle returns how many items of a and of b a shortest way from a to b has used after half of its changes, or
   * null if it gives up. It searches from both ends until the two searches meet. a and b must differ at both ends, so
   * that there are at least two changes, and each half is a smaller problem.
   * @param {Int32Array} a
   * @param {Int32Array} b
   * @returns {{x: number, y: number} | null}
   */
  findMiddle(a, b) {
    const forward = new Search(a, b);
    const backward = new Search(a.toReversed(), b.toReversed());
    // Each change moves a path to a neighboring diagonal, so the lengths determine which search arrives second.
    const isOdd = (a.length + b.length) % 2 === 1;
    while (this.stepsLeft > 0) {
      this.stepsLeft -= forward.advance();
      if (!isOdd) this.stepsLeft -= backward.advance();
      const middle = forward.meet(backward);
      if (middle) return middle;
      if (isOdd) this.stepsLeft -= backward.advance();
    }
    this.hasGivenUp = true;
    return null;
  }
}

/**
 * equalEnds returns how many items are equal at the start of two lists, and how many of the others at their end.
 * @param {ArrayLike<unknown>} a
 * @param {ArrayLike<unknown>} b
 * @returns {{head: number, tail: number}}
 */
function equalEnds(a, b) {
  const shorter = Math.min(a.length, b.length);
  let head = 0;
  while (head < shorter && a[head] === b[head]) head++;
  let tail = 0;
  while (head + tail < shorter && a[a.length - 1 - tail] === b[b.length - 1 - tail]) tail++;
  return {head, tail};
}

/**
 * indexesOfShared returns the indexes of the IDs that the other list also has.
 * @param {number[]} ids
 * @param {number[]} others
 * @returns {number[]}
 */
function indexesOfShared(ids, others) {
  const isShared = new Uint8Array(ids.length + others.length);
  for (const id of others) isShared[id] = 1;
  return [...ids.keys()].filter(index => isShared[ids[index]]);
}

// A Search follows the paths that turn the start of a into the start of b. A path that has used x items of a and y
// items of b is on the diagonal x - y + b.length + 1. Only the furthest path on each diagonal matters.
class Search {
  /**
   * @param {Int32Array} a
   * @param {Int32Array} b
   */
  constructor(a, b) {
    this.a = a;
    this.b = b;
    this.origin = b.length + 1; // the diagonal on which x equals y
    this.furthest = new Int32Array(a.length + b.length + 3).fill(-1); // x for each diagonal, or -1 if it has no path
    this.changes = -1; // how many changes the latest paths have; they are on every other diagonal from low to high
    this.low = this.origin;
    this.high = this.origin;
  }

  // advance allows one more change, and returns the number of steps that this has taken.
  advance() {
    const {a, b, origin, furthest} = this;
    this.changes++;
    if (this.changes === 0) {
      furthest[origin] = 0; // the first items differ
      return 1;
    }
    this.low += this.low > 1 ? -1 : 1;
    this.high += this.high < furthest.length - 2 ? 1 : -1;

    let steps = 0;
    for (let diagonal = this.low; diagonal <= this.high; diagonal += 2) {
      const shift = diagonal - origin;
      // The path removes an item of a or adds one of b, whichever gets further, but it cannot leave the lists.
      const start = Math.min(Math.max(furthest[diagonal - 1] + 1, furthest[diagonal + 1]), a.length, b.length + shift);
      let x = start;
      while (x < a.length && x - shift < b.length && a[x] === b[x - shift]) x++;
      furthest[diagonal] = x;
      steps += 1 + x - start;
    }
    return steps;
  }

  /**
   * meet returns the end of a path that has reached one from the opposite end, or null if there is none.
   * @param {Search} opposite
   * @returns {{x: number, y: number} | null}
   */
  meet(opposite) {
    const {a, furthest} = this;
    for (let diagonal = this.low; diagonal <= this.high; diagonal += 2) {
      const x = furthest[diagonal];
      if (x + opposite.furthest[furthest.length - 1 - diagonal] >= a.length) return {x, y: x - diagonal + this.origin};
    }
    return null;
  }
}
