// Drawing in turns, so that the page keeps responding while it compares many large values.

import {el, sleep} from './lib.js';

const maxTurnMs = 50;

/** @type {Map<HTMLElement, () => Node[]>} the elements that are waiting, in order */
const waiting = new Map();

/**
 * drawInTurn replaces the content of output with the result of draw. Quick work is done before the page is painted.
 * An element that is not in the page at its turn costs nothing, unless it appears later.
 * @param {HTMLElement} output
 * @param {() => Node[]} draw
 */
export function drawInTurn(output, draw) {
  output.replaceChildren(el('p', {className: 'quiet'}, 'Comparing…'));
  if (!waiting.size) queueMicrotask(drawAll);
  waiting.set(output, draw);
}

async function drawAll() {
  let turnStartMs = performance.now();
  for (const [output, draw] of waiting) {
    if (performance.now() - turnStartMs > maxTurnMs) {
      await sleep(0);
      turnStartMs = performance.now();
    }
    waiting.delete(output);
    try {
      if (output.isConnected) output.replaceChildren(...draw());
      else drawOnceShown(output, draw);
    } catch (error) {
      reportError(error); // the other elements must still get their turn
    }
  }
}

/**
 * drawOnceShown gives an element another turn if it appears, as the content of a dialog does when that opens.
 * @param {HTMLElement} output
 * @param {() => Node[]} draw
 */
function drawOnceShown(output, draw) {
  const observer = new ResizeObserver(() => {
    if (!output.isConnected) return;
    observer.disconnect();
    setTimeout(drawInTurn, 0, output, draw); // otherwise all elements that appear together would be drawn in one task
  });
  observer.observe(output);
}
