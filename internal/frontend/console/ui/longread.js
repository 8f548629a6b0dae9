// Requests that may read the whole history or a backup. They have no timeout, because their duration depends on the
// size of the store. A member allows only a few at once, including exports, so the page sends them one at a time.

import {getJSON} from './lib.js';

let queue = Promise.resolve(); // resolves when all requests so far have ended
let currentRequest = new AbortController();

// longRead returns the response to a request, or null if isWanted returns false when the request's turn comes. The
// request must change nothing.
export function longRead(path, isWanted, options = {}) {
  const response = queue.then(() => readWhileWanted(path, isWanted, options));
  queue = Promise.allSettled([response]).then(() => {});
  return response;
}

// interruptLongRead aborts the current request. It is sent again if it is still wanted.
export const interruptLongRead = () => currentRequest.abort();

// readWhileWanted sends a request, and repeats it after each interruption. It returns null if isWanted returns
// false before an attempt.
async function readWhileWanted(path, isWanted, options) {
  while (isWanted()) {
    currentRequest = new AbortController();
    try {
      return await getJSON(path, {...options, signal: currentRequest.signal});
    } catch (error) {
      if (!currentRequest.signal.aborted) throw error;
    }
  }
  return null;
}
