// The left pane: the number of keys and the tree, or a message if the tree is empty.

import {$, curlExample, el, formatNumber, plural, setText} from './lib.js';
import {isLocked} from './login.js';
import {loadPreviews, previewOf, previews} from './previews.js';
import {describeScopes, exampleKey, mayReadAll, scopes} from './rights.js';
import {drawRows, visibleRows} from './rows.js';
import {hasMissedChanges, updateSubscription} from './subscription.js';
import {countRows, maxNames, topFolder, tree} from './tree.js';

const missingPreviewDelayMs = 50;
const outdatedPreviewDelayMs = 1000;

let isDrawRequested = false;
let previewTimer = 0;
let previewsDueAtMs = Infinity; // Infinity if no load is scheduled, and 0 during a load

// redrawTree draws the pane in the next frame.
export function redrawTree() {
  if (isDrawRequested || document.hidden) return;
  isDrawRequested = true;
  requestAnimationFrame(drawTree);
}

function drawTree() {
  isDrawRequested = false;
  const folder = topFolder();
  if (!folder) return;
  const isEmpty = folder.wasLoaded && countRows(folder) === 0;
  $('empty').hidden = !isEmpty;
  $('list').hidden = isEmpty;
  if (isEmpty) drawEmptyMessage();
  drawRows();
  drawCount();

  const lacksPreview = visibleRows().some(row => !previewOf(row));
  schedulePreviews(lacksPreview ? missingPreviewDelayMs : outdatedPreviewDelayMs);
}

function drawCount() {
  const {searchResult} = tree;
  if (searchResult && !searchResult.wasLoaded) {
    setText($('count'), 'Searching…');
    return;
  }
  const count = previews.get('')?.count;
  if (count === undefined || !scopes.length) return;

  let text = plural(count, 'key');
  if (searchResult) text = `${formatNumber(searchResult.ids.length)} of ${text}`;
  else if (!mayReadAll()) text = `${describeScopes()}: ${text}`;
  if (topFolder().isTruncated)
    text += `, the first ${formatNumber(maxNames)} are ${searchResult ? 'searched' : 'shown'}`;
  if (searchResult && hasMissedChanges(searchResult)) text += ', updating…';
  setText($('count'), text);
}

// emptyMessages maps a class name to the message that explains why the tree is empty.
const emptyMessages = {
  locked: () => [el('h2', {}, describeScopes())],
  none: () => [
    el('h2', {}, 'No matching keys'),
    el('p', {}, 'The search looks at the names of the keys in all folders, but not at their values.'),
  ],
  first: () => [
    el('h1', {}, 'No keys yet'),
    el('p', {}, 'Create the first key in a terminal. It will appear here automatically.'),
    el('pre', {}, curlExample(exampleKey())),
  ],
};

function drawEmptyMessage() {
  let className = 'first';
  if (!scopes.length) className = 'locked';
  else if (tree.searchResult) className = 'none';
  if ($('empty').className === className) return;
  $('empty').className = className;
  $('empty').replaceChildren(...emptyMessages[className]());
}

// schedulePreviews loads the previews of the visible rows after a delay, unless they will be loaded sooner anyway.
function schedulePreviews(delayMs) {
  const dueAtMs = performance.now() + delayMs;
  if (previewsDueAtMs <= dueAtMs) return;
  previewsDueAtMs = dueAtMs;
  clearTimeout(previewTimer);
  previewTimer = setTimeout(updatePreviews, delayMs);
}

async function updatePreviews() {
  previewsDueAtMs = 0;
  const hasLoaded = await loadPreviews(visibleRows()).catch(retryPreviews);
  previewsDueAtMs = Infinity;
  if (hasLoaded) redrawTree();
  updateSubscription();
}

// retryPreviews schedules a draw, which loads the previews again. In a quiet store, nothing else would cause one.
function retryPreviews() {
  if (!isLocked()) setTimeout(redrawTree, outdatedPreviewDelayMs);
}
