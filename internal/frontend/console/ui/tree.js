// The names in the tree of keys, and the positions of its rows. The page holds all names of each open folder, but
// creates DOM nodes only for the visible rows; see rows.js.
//
// A row's ID is its key or, for a folder, its prefix.

import {parentsOf} from './lib.js';
import {scopeOf} from './rights.js';

// maxNames limits the names in a folder, and the names that the search looks through.
export const maxNames = 100000;

// folders maps a prefix to its folder, for the root and each open folder. The root's prefix is empty.
export const folders = new Map();

// openPrefixes contains the prefixes of the open folders, except the root.
export const openPrefixes = new Set();

export const tree = {
  searchResult: null, // a flat folder that replaces the root during a search
  allKeys: null, // a flat folder with the keys that the search looks through
  cursor: '', // the ID of the row that the keyboard controls
  revision: 0, // the watch has reported all changes up to this revision
};

// newFolder returns a folder whose names are still loading.
export function newFolder(fields) {
  return {
    prefix: '',
    isFlat: false, // it lists whole keys, and has no subfolders
    listsScopes: false, // it lists the prefixes that the token can read
    ids: [], // the IDs of its rows, in the store's order
    revision: 0, // the revision at which the IDs were read
    isTruncated: false, // the store has more names
    wasLoaded: false, // the IDs have been loaded, though they may be loading again
    pendingChanges: [], // the changes that the watch reports while the folder is loading; null afterward
    requestedAtMs: performance.now(),
    text: '', // only for searchResult: what the user has entered
    matches: null, // only for searchResult: a function that reports whether a key belongs in it
    ...fields,
  };
}

export const isLoading = folder => folder.pendingChanges !== null;

// topFolder returns the folder whose rows are not indented, or undefined before the root is requested.
export const topFolder = () => tree.searchResult || folders.get('');

// expandedPrefixes returns the prefixes of the root and of all open folders.
export const expandedPrefixes = () => ['', ...openPrefixes];

// isSubfolder reports whether the row with this ID in a folder is itself a folder.
export function isSubfolder(folder, id) {
  if (folder.isFlat || id === folder.prefix) return false;
  return id.endsWith('/') || folder.listsScopes;
}

// prefixesOf returns the prefixes of the folders that contain a key, outermost first. If the token cannot read all
// keys, the prefixes that it can read are the root's subfolders.
export function prefixesOf(key) {
  const scope = scopeOf(key) || '';
  const belowScope = parentsOf(key).filter(prefix => prefix.length > scope.length);
  return scope ? ['', scope, ...belowScope] : ['', ...belowScope];
}

// parentOf returns the prefix of the folder that lists an ID.
export const parentOf = id => prefixesOf(id).findLast(prefix => prefix !== id);

// idIn returns the ID of the folder's row that is the key or contains it.
function idIn(folder, key) {
  if (folder.isFlat) return key;
  if (folder.listsScopes) return scopeOf(key) || key;
  const slash = key.indexOf('/', folder.prefix.length);
  return slash < 0 ? key : key.slice(0, slash + 1);
}

// positionIn returns the index of an ID in a folder, or the index at which it would be inserted.
function positionIn(folder, id) {
  let low = 0;
  let high = folder.ids.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (folder.ids[middle] < id) low = middle + 1;
    else high = middle;
  }
  return low;
}

const hasID = (folder, id) => folder.ids[positionIn(folder, id)] === id;

// removeID removes an ID from a folder, if it is there.
export function removeID(folder, id) {
  if (hasID(folder, id)) folder.ids.splice(positionIn(folder, id), 1);
}

// ---- Rows. An index counts all rows from the top, including those of open subfolders.

// openSubfolders returns the open folders that a folder lists, in order.
export function openSubfolders(folder) {
  if (folder.isFlat) return [];
  return [...openPrefixes]
    .filter(prefix => prefix !== folder.prefix && folders.has(prefix))
    .filter(prefix => parentOf(prefix) === folder.prefix && hasID(folder, prefix))
    .sort()
    .map(prefix => folders.get(prefix));
}

// countRows returns the number of rows in a folder, including those of its open subfolders.
export const countRows = folder => folder.ids.length + countRowsOfAll(openSubfolders(folder));

const countRowsOfAll = subfolders => subfolders.reduce((sum, subfolder) => sum + countRows(subfolder), 0);

// rowAt returns the row at an index, or null if there is none.
export function rowAt(index, folder = topFolder(), depth = 0) {
  let position = index; // excludes the rows of the subfolders that come before the row
  for (const subfolder of openSubfolders(folder)) {
    const start = positionIn(folder, subfolder.prefix);
    if (position <= start) break;
    const rows = countRows(subfolder);
    if (position <= start + rows) return rowAt(position - start - 1, subfolder, depth + 1);
    position -= rows;
  }

  const id = folder.ids[position];
  if (id === undefined) return null;
  return {id, isFolder: isSubfolder(folder, id), parent: folder.prefix, depth};
}

// indexOf returns the index of the row with an ID, or of the row that would follow it.
export function indexOf(id, folder = topFolder()) {
  const outerID = idIn(folder, id);
  const earlierSubfolders = openSubfolders(folder).filter(subfolder => subfolder.prefix < outerID);
  const outerIndex = positionIn(folder, outerID) + countRowsOfAll(earlierSubfolders);
  const isInOpenSubfolder = outerID !== id && openPrefixes.has(outerID) && folders.has(outerID);
  return isInOpenSubfolder ? outerIndex + 1 + indexOf(id, folders.get(outerID)) : outerIndex;
}

// ---- Changes. A change is {key, isDeleted, revision}, and creates or deletes the key.

// applyToTree applies a change to all folders that contain its key.
export function applyToTree(change) {
  const containing = [...prefixesOf(change.key).map(prefix => folders.get(prefix)), tree.allKeys];
  if (tree.searchResult?.matches(change.key)) containing.push(tree.searchResult);
  for (const folder of containing) {
    if (folder) applyToFolder(folder, change);
  }
}

// applyToFolder does not remove subfolders, because they may have other keys. previews.js removes them when it has
// counted their keys.
function applyToFolder(folder, change) {
  if (isLoading(folder)) {
    folder.pendingChanges.push(change);
    return;
  }
  if (change.revision <= folder.revision) return;
  const id = idIn(folder, change.key);
  if (change.isDeleted) {
    if (id === change.key && !isSubfolder(folder, id)) removeID(folder, id);
    return;
  }

  const position = positionIn(folder, id);
  const isBeyondLimit = folder.isTruncated && position === folder.ids.length;
  if (folder.ids[position] !== id && !isBeyondLimit) folder.ids.splice(position, 0, id);
}

// finishLoading sets a folder's IDs, and applies the changes that arrived while they were loading.
export function finishLoading(folder, ids) {
  const changes = folder.pendingChanges;
  folder.ids = ids;
  folder.wasLoaded = true;
  folder.pendingChanges = null;
  for (const change of changes) applyToFolder(folder, change);
}
