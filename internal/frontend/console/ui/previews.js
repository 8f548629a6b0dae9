// The text next to each name in the tree: the number of keys in a folder, or the beginning of a key's value. A preview
// is loaded when its row becomes visible.

import {summarizeValue} from './formats.js';
import {keyOf, listKeys, readEntries} from './lib.js';
import {scopes} from './rights.js';
import {folders, indexOf, parentOf, prefixesOf, removeID, tree} from './tree.js';

// previews maps a folder's prefix, or the valueID of a key, to an object with these fields. The root's prefix is empty.
//
//   text           for a key, the summary of its value
//   count          for a folder, the number of its keys
//   revision       the revision of the text or the count
//   countRevision  for a folder, the latest revision that is known to have created or deleted one of its keys
//   isOutdated     whether the preview must be loaded again
//   changedAtMs    when the page last saw it change, for the highlight
export const previews = new Map();

// valueID distinguishes a key such as app/ from the folder with the same name. Its last character is not a byte.
const valueID = key => `${key}\u0100`;

const previewID = row => (row.isFolder ? row.id : valueID(row.id));

// previewOf returns the preview of a row, if it has one.
export const previewOf = row => previews.get(previewID(row));

// latestCountRevision is the latest revision that created or deleted any key. It replaces countRevision for folders
// that have no preview yet.
let latestCountRevision = 0;

// setPreview updates the fields of a preview, unless the preview has a later revision than the fields.
export function setPreview(id, fields) {
  const previous = previews.get(id);
  if (!previous) {
    const isOutdated = fields.count !== undefined && fields.revision < latestCountRevision;
    previews.set(id, {isOutdated, ...fields});
    return;
  }
  if (fields.revision < previous.revision) {
    previous.isOutdated = previous.revision < previous.countRevision;
    return;
  }

  const preview = {...previous, isOutdated: fields.revision < previous.countRevision, ...fields};
  const countHasChanged = previous.count !== undefined && previous.count !== fields.count;
  if (countHasChanged) preview.changedAtMs = fields.changedAtMs ?? performance.now();
  previews.set(id, preview);
}

// ---- Changes.

// previewsOfFolders returns the existing previews of the folders that contain a key.
function previewsOfFolders(key) {
  return prefixesOf(key)
    .filter(prefix => previews.has(prefix))
    .map(prefix => previews.get(prefix));
}

// invalidateCountsOf marks the counts of a key's folders as outdated, because a revision has created or deleted the
// key.
export function invalidateCountsOf(key, revision) {
  latestCountRevision = revision;
  for (const preview of previewsOfFolders(key)) {
    preview.isOutdated = true;
    preview.countRevision = revision;
  }
}

// invalidateCountsBefore marks all counts that are older than a revision as outdated.
export function invalidateCountsBefore(revision) {
  for (const preview of previews.values()) {
    if (preview.count !== undefined && preview.revision < revision) preview.isOutdated = true;
  }
}

// invalidatePreviews marks all previews as outdated.
export function invalidatePreviews() {
  for (const preview of previews.values()) preview.isOutdated = true;
}

// applyToPreviews updates the preview of a key that the watch has reported, and highlights the key and its folders.
export function applyToPreviews({key, isDeleted, revision}, entry) {
  const changedAtMs = performance.now();
  for (const preview of previewsOfFolders(key)) preview.changedAtMs = changedAtMs;
  if (isDeleted) {
    previews.delete(valueID(key));
    return;
  }
  const mayBeVisible = tree.searchResult || folders.has(prefixesOf(key).at(-1)) || previews.has(valueID(key));
  if (mayBeVisible) setPreview(valueID(key), {text: summarizeValue(entry), revision, changedAtMs});
}

// ---- Loading.

const needsPreview = id => previews.get(id)?.isOutdated ?? true;

// loadPreviews loads the missing and outdated previews of the rows and of the root. It reports whether there were any.
export async function loadPreviews(rows) {
  const wanted = rows.filter(row => needsPreview(previewID(row)));
  const keys = wanted.filter(row => !row.isFolder).map(row => row.id);
  const prefixes = wanted.filter(row => row.isFolder).map(row => row.id);
  if (needsPreview('')) prefixes.push('');
  const requests = [...prefixes.map(loadCount), ...groupAdjacent(keys).map(loadValues)];
  await Promise.all(requests);
  return requests.length > 0;
}

// loadCount counts the keys in a folder. If there are none, it removes the folder from the tree.
async function loadCount(prefix) {
  const readablePrefixes = prefix ? [prefix] : scopes;
  const responses = await Promise.all(readablePrefixes.map(readable => listKeys({prefix: readable, count: true})));
  const count = responses.reduce((sum, response) => sum + response.count, 0);
  setPreview(prefix, {count, revision: Math.min(...responses.map(response => response.revision))});

  if (count > 0 || !prefix) return;
  const parent = folders.get(parentOf(prefix));
  if (parent && !parent.listsScopes) removeID(parent, prefix);
}

// groupAdjacent sorts keys, and groups those in adjacent rows, so that one request can read each group.
function groupAdjacent(keys) {
  const groups = [];
  for (const key of keys.sort()) {
    const group = groups.at(-1);
    if (group && indexOf(key) === indexOf(group.at(-1)) + 1) group.push(key);
    else groups.push([key]);
  }
  return groups;
}

// loadValues loads the previews of adjacent keys. The response may end before the last one.
async function loadValues(keys) {
  const found = await readEntries(keys[0], keys.at(-1));
  for (const entry of found)
    setPreview(valueID(keyOf(entry)), {text: summarizeValue(entry), revision: entry.mod_revision});

  const lastRead = found.length ? keyOf(found.at(-1)) : keys.at(-1);
  for (const key of keys) {
    const isDeleted = key <= lastRead && needsPreview(valueID(key));
    if (isDeleted) setPreview(valueID(key), {text: '', revision: 0});
  }
}
