// The visible rows of the tree. There are only enough DOM nodes to fill the list, and scrolling reuses them.

import {drafts} from './editor.js';
import {$, el, formatNumber, highlight, keyText, narrowScreen, plural, setText} from './lib.js';
import {previewOf, previews} from './previews.js';
import {selection} from './selection.js';
import {countRows, folders, indexOf, openPrefixes, rowAt, topFolder, tree} from './tree.js';

// minHighlightGapMs keeps the animation from restarting for a key that changes all the time.
const minHighlightGapMs = 500;

const characterWidth = 8; // in pixels, rounded up
const rowPadding = 72; // the pixels in a row that a name cannot use

// A slot is {node, row, highlightedAtMs}: a DOM node, the row that it shows or null, and the time of the change that it
// last highlighted.
const slots = [];

// rowHeight returns the height of a row in pixels.
export const rowHeight = () => (narrowScreen.matches ? 44 : 30);

// visibleRows returns the rows that were drawn last, in no particular order.
export const visibleRows = () => slots.filter(slot => slot.row).map(slot => slot.row);

// rowContaining returns the row that contains a DOM node, if there is one.
export const rowContaining = node => slots.find(slot => slot.node.contains(node))?.row;

// drawRows draws the rows at the list's scroll position.
export function drawRows() {
  const list = $('list');
  const height = rowHeight();
  const width = Math.floor((list.clientWidth - rowPadding) / characterWidth);
  const total = countRows(topFolder());
  const cursorIndex = indexOf(tree.cursor);
  while (slots.length < Math.ceil(list.clientHeight / height) + 1) addSlot();
  $('height').style.height = `${total * height}px`;

  const first = Math.floor(list.scrollTop / height);
  for (let index = first; index < first + slots.length; index++) {
    const slot = slots[index % slots.length];
    const row = index < total ? rowAt(index) : null;
    slot.node.hidden = !row;
    if (row) {
      placeRow(slot.node, index, index === cursorIndex);
      drawRow(slot.node, row, nameOf(row, index, width));
      highlightChange(slot, row);
    }
    slot.row = row;
  }
  list.setAttribute('aria-activedescendant', `row-${cursorIndex}`);
}

function addSlot() {
  const node = el(
    'div',
    {className: 'row', role: 'treeitem'},
    el('span', {className: 'name'}),
    el('span', {className: 'peek'}),
    el('button', {className: 'menu', tabIndex: -1, ariaLabel: 'Export or delete this folder'}, '⋯'),
  );
  $('list').append(node);
  slots.push({node, row: null, highlightedAtMs: 0});
}

function placeRow(node, index, hasCursor) {
  node.id = `row-${index}`;
  node.ariaPosInSet = index + 1;
  node.ariaSelected = String(hasCursor);
  node.style.transform = `translateY(${index * rowHeight()}px)`;
}

// nameOf returns the text for a row. The end of a search result that is longer than width characters is cut off. If its
// neighbors would then look the same, nameOf omits the middle instead, up to shortly before they differ.
function nameOf({id, parent}, index, width) {
  const text = keyText(id.slice(parent.lastIndexOf('/') + 1)) || '(the folder itself)';
  if (!tree.searchResult || text.length <= width) return text;

  const {ids} = tree.searchResult;
  const shared = Math.max(...[index - 1, index + 1].map(i => sharedLength(text, keyText(ids[i] ?? ''))));
  const headLength = Math.floor(width / 4);
  const tailStart = Math.min(shared - headLength, text.length - (width - headLength - 1));
  return tailStart > headLength ? `${text.slice(0, headLength)}…${text.slice(tailStart)}` : text;
}

// sharedLength returns the length of the common prefix of two strings.
function sharedLength(a, b) {
  let n = 0;
  while (n < a.length && a[n] === b[n]) n++;
  return n;
}

function drawRow(node, row, text) {
  const {id, isFolder, depth} = row;
  node.ariaLevel = depth + 1;
  node.ariaExpanded = isFolder ? String(openPrefixes.has(id)) : null;
  node.classList.toggle('folder', isFolder);
  node.classList.toggle('shown', !isFolder && id === selection.key);

  const [name, preview] = node.children;
  name.style.paddingLeft = `${depth * 18 + 36}px`;
  name.title = keyText(id);
  setText(name, text);
  const hasDraft = isFolder ? [...drafts.keys()].some(key => key.startsWith(id)) : drafts.has(id);
  const summary = isFolder ? folderPreview(id) : previewOf(row)?.text || '';
  node.classList.toggle('draft', hasDraft);
  setText(preview, hasDraft ? `(unsaved) ${summary}` : summary);
}

function folderPreview(prefix) {
  const count = previews.get(prefix)?.count;
  if (count === undefined) return '';
  const folder = folders.get(prefix);
  const isTruncated = openPrefixes.has(prefix) && folder?.isTruncated;
  return plural(count, 'key') + (isTruncated ? `, the first ${formatNumber(folder.ids.length)} shown` : '');
}

// highlightChange highlights a row that has changed recently. Call it before slot.row is set to the row.
function highlightChange(slot, row) {
  const changedAtMs = previewOf(row)?.changedAtMs ?? -Infinity;
  const showsOtherRow = slot.row?.id !== row.id;
  const hasChangedAgain = changedAtMs > slot.highlightedAtMs + minHighlightGapMs;
  if (!showsOtherRow && !hasChangedAgain) return;
  const countNode = row.isFolder ? slot.node.querySelector('.peek') : null;
  highlight(slot.node, performance.now() - changedAtMs, countNode);
  slot.highlightedAtMs = changedAtMs;
}
