// The search looks through the names of all keys. They are loaded once, and the watch then keeps them up to date.

import {$, decodeKey, keyOf, listKeys, toKey} from './lib.js';
import {namesPerPage} from './loading.js';
import {mayReadAll, scopeOf, scopes} from './rights.js';
import {hasMissedChanges, updateSubscription} from './subscription.js';
import {finishLoading, isLoading, maxNames, newFolder, tree} from './tree.js';
import {redrawTree} from './treeview.js';

// While the store is too busy to watch all names, they are loaded again after this time, plus 1 ms for every 10 names.
const minReloadGapMs = 2000;

let allKeysLoaded; // the promise of the latest loadAllKeys

// fold returns text in a form in which case, and the encoding of accents, make no difference.
const fold = text => text.toLowerCase().normalize();

// search replaces the tree with the keys that contain the input, without the spaces around it. An empty input ends the
// search.
export async function search(input) {
  const text = input.trim();
  const folded = fold(text);
  const result = newFolder({isFlat: true, text, matches: key => fold(decodeKey(key)).includes(folded)});
  tree.searchResult = text ? result : null;
  tree.cursor = '';
  $('list').scrollTop = 0;
  redrawTree();
  if (!text) {
    updateSubscription();
    return;
  }

  await fill(result);
}

// updateSearch repeats the open search if the watch has skipped changes. Call it once per second.
export async function updateSearch() {
  const result = tree.searchResult;
  if (!result || isLoading(result)) return;
  if (!tree.allKeys || isReloadDue(tree.allKeys)) await fill(result);
}

// fill sets the keys of a search result.
async function fill(result) {
  const allKeys = await currentKeys();
  if (tree.searchResult !== result) return;
  result.pendingChanges = []; // allKeys already includes them
  result.isTruncated = allKeys.isTruncated;
  result.revision = allKeys.revision;
  finishLoading(result, allKeys.ids.filter(result.matches));
  redrawTree();
  if (result.isTruncated) await addKeysWithPrefix(result, toKey(result.text));
}

// addKeysWithPrefix adds to a truncated result. Beyond maxNames, only keys that start with the text can be found
// quickly.
async function addKeysWithPrefix(result, prefix) {
  if (!mayReadAll() && !scopeOf(prefix)) return;
  const {items} = await listKeys({prefix, keys: true});
  result.ids = [...new Set([...result.ids, ...items.map(keyOf)])].sort();
  redrawTree();
}

// currentKeys returns a promise of tree.allKeys, which it loads if necessary.
function currentKeys() {
  if (!tree.allKeys || isReloadDue(tree.allKeys)) allKeysLoaded = loadAllKeys();
  return allKeysLoaded;
}

function isReloadDue(allKeys) {
  if (isLoading(allKeys) || !hasMissedChanges(allKeys)) return false;
  return performance.now() - allKeys.requestedAtMs > minReloadGapMs + allKeys.ids.length / 10;
}

async function loadAllKeys() {
  const folder = newFolder({isFlat: true, revision: Infinity});
  tree.allKeys = folder;
  try {
    for (const prefix of scopes) await loadKeys(folder, prefix);
  } catch (error) {
    if (tree.allKeys === folder) tree.allKeys = null;
    throw error;
  }
  finishLoading(folder, folder.ids);
  return folder;
}

// loadKeys appends the keys with a prefix to a folder, until it is full.
async function loadKeys(folder, prefix) {
  let after;
  while (!folder.isTruncated) {
    const page = await listKeys({prefix, keys: true, limit: namesPerPage, after});
    folder.ids.push(...page.items.map(keyOf));
    folder.revision = Math.min(folder.revision, page.revision);
    if (!page.next) return;
    folder.isTruncated = folder.ids.length >= maxNames;
    after = page.next;
  }
}
