// Requests that may read the whole history or a backup. They have no timeout, because their duration depends on the
// size of the store. A member allows only a few at once, including exports, so the page sends them one at a time.

import {get} from './lib.js';

let queue = Promise.resolve();
let current = new AbortController();

// longRead returns the response to a GET request, or null if isWanted returns false when it is the request's turn.
export function longRead(path, isWanted) {
  const response = queue.then(() => read(path, isWanted));
  queue = Promise.allSettled([response]).then(() => {});
  return response;
}

// interruptLongRead aborts the current request. It is sent again if it is still wanted.
export const interruptLongRead = () => current.abort();

async function read(path, isWanted) {
  while (isWanted()) {
    current = new AbortController();
    try {
      return await get(path, {signal: current.signal});
    } catch (error) {
      if (!current.signal.aborted) throw error;
    }
  }
  return null;
}
