// Drawing in turns, so that the page keeps responding while it compares many large values.

import {sleep} from './lib.js';

const maxTurnMs = 50;

/** @type {Map<HTMLElement, () => Node[]>} the elements that are waiting, in order */
const waiting = new Map();

/**
 * drawInTurn replaces the content of output with the result of draw. Quick work is done before the page is painted.
 * The caller must add output to the page without waiting: an element that is not there at its turn is skipped.
 * @param {HTMLElement} output
 * @param {() => Node[]} draw
 */
export function drawInTurn(output, draw) {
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
    } catch (error) {
      reportError(error); // the other elements must still get their turn
    }
  }
}
