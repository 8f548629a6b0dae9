// A property test of the console's differences.

// checkDifferences returns the first failure, or ''.
async function checkDifferences(seed) {
  const modulePath = '/ui/linediff.js';
  const {Comparer} = await import(modulePath);

  let state = seed;
  const random = limit => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };

  // fewestChanges is the textbook algorithm for the longest common subsequence.
  function fewestChanges(before, after) {
    let lengths = Array(after.length + 1).fill(0);
    for (const line of before) {
      const next = [0];
      for (const [i, other] of after.entries()) {
        next.push(line === other ? lengths[i] + 1 : Math.max(lengths[i + 1], next[i]));
      }
      lengths = next;
    }
    return before.length + after.length - 2 * lengths[after.length];
  }

  // newTexts returns two unrelated texts, or a text and a copy in which some parts are replaced or moved.
  function newTexts() {
    const kinds = 1 + random(2 ** random(8));
    const newLines = limit => Array.from({length: random(limit)}, () => String(random(kinds)));
    const before = newLines(2 ** random(9));
    if (random(3) === 0) return [before, newLines(2 ** random(9))];
    const after = [...before];
    for (let edits = random(20); edits > 0; edits--) {
      const removed = after.splice(random(after.length + 1), random(5), ...newLines(4));
      if (random(2)) after.splice(random(after.length + 1), 0, ...removed);
    }
    return [before, after];
  }

  for (let round = 0; round < 3000; round++) {
    const [before, after] = newTexts();
    const comparer = new Comparer();
    const mayGiveUp = round % 4 === 0;
    if (mayGiveUp) comparer.stepsLeft = random(500);
    const result = [...before];
    let changes = 0;
    for (const {oldStart, oldEnd, newStart, newEnd} of comparer.compare(before, after).reverse()) {
      result.splice(oldStart, oldEnd - oldStart, ...after.slice(newStart, newEnd));
      changes += oldEnd - oldStart + newEnd - newStart;
    }

    const name = `from [${before}] to [${after}]`;
    if (result.join() !== after.join()) return `${name}, the difference yields [${result}]`;
    if (mayGiveUp && comparer.hasGivenUp) continue;
    const fewest = fewestChanges(before, after);
    if (changes > fewest) return `${name}, ${changes} lines are marked, want ${fewest}`;
  }
  return '';
}

Object.assign(window, {checkDifferences});
