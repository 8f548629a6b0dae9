// The keys of a plan, with their differences. The view of a change and the previews of Undo and Import all use it.
//
// A response lists only the first keys of each group, and has even fewer values. The other keys are requested when the
// user asks for them, and their values when they are about to be seen. All requests name the plan's base, so they
// describe the same plan, whatever is written in the meantime.

import {brokenJSONReason, diff} from './formats.js';
import {el, explainError, keyOf, keyPath, keyText, parentsOf, plural, toKey, warning} from './lib.js';
import {drawInTurn} from './turns.js';

/** @typedef {'create' | 'overwrite' | 'delete' | 'keep' | 'leased'} GroupName */
/** @typedef {{current?: string, current_b64?: string, current_leased?: boolean}} Current */
/** @typedef {{restored?: string, restored_b64?: string, restored_leased?: boolean}} Restored */
/** @typedef {{key: string} & Current & Restored} Values */
/** @typedef {Record<GroupName, {count: number, items?: {key?: string}[]}> & {values?: Values[]}} Plan */
/** @typedef {{value?: string, value_b64?: string} | null} Version null if the key does not exist */
/** @typedef {{key: string, output: HTMLElement, isPending: boolean}} Row */

/**
 * @typedef {object} Source
 * @property {[GroupName, (keys: string) => string][]} headings the groups in order; keys is text such as "3 keys"
 * @property {(start: string, isWanted: () => boolean) => Promise<Plan | null>} load reads the plan from a key on
 * @property {boolean} [isPast] whether to show the change that the plan would undo, instead of the plan
 */

const rowsPerBlock = 50; // a group begins with one block, and values are loaded for the blocks on the screen
const rowsPerClick = 10_000;
const maxChangedLines = 200; // of a key that exists before and afterward
const minKeysForFolders = 6;
const maxShownFolders = 10;

/**
 * describeKeys returns the elements that show the keys of a plan.
 * @param {Plan} plan
 * @param {Source} source
 * @returns {HTMLElement[]}
 */
export function describeKeys(plan, source) {
  const groups = groupsOf(plan, source);
  // The first group may fill the screen, so the totals and the warnings come before it.
  const totals = groups.length > 1 ? [el('p', {}, groups.map(({title}) => `${title}.`).join(' '))] : [];
  const check = new JSONCheck(plan, source);
  return [...totals, check.view, ...describeGroups(plan, {...source, load: check.load})];
}

/**
 * describeGroups is like describeKeys, but returns only the groups that have a heading in source.
 * @param {Plan} plan
 * @param {Source} source
 * @returns {HTMLElement[]}
 */
export const describeGroups = (plan, source) =>
  groupsOf(plan, source).map(({name, title}) => new Group(plan, source, name).draw(title));

/**
 * @param {Plan} plan
 * @param {Source} source
 * @returns {{name: GroupName, title: string}[]}
 */
function groupsOf(plan, {headings}) {
  return headings
    .filter(([name]) => plan[name].count > 0)
    .map(([name, heading]) => ({name, title: heading(plural(plan[name].count, 'key'))}));
}

// JSONCheck collects the warnings about invalid JSON from all values that are loaded, and says how many keys are left.
class JSONCheck {
  warnings = el('div', {className: 'warnings'});
  progress = el('span');
  button = el('button', {type: 'button', className: 'plain', onclick: () => this.checkAll()}, 'Check all');
  rest = el('p', {className: 'quiet'}, this.progress, this.button);
  view = el('div', {}, this.warnings, this.rest);
  /** @type {Set<string>} */
  checked = new Set();

  /**
   * @param {Plan} plan
   * @param {Source} source
   */
  constructor(plan, source) {
    this.plan = plan;
    this.source = source;
    this.add(plan);
  }

  /** @type {Source['load']} */
  load = async (start, isWanted) => {
    const part = await this.source.load(start, isWanted);
    if (part) this.add(part);
    return part;
  };

  /** @param {Plan} part */
  add(part) {
    for (const values of part.values ?? []) {
      const isOverwritten = !versionsOf(values, this.source).includes(null);
      if (!isOverwritten || this.checked.has(toKey(values.key))) continue;
      this.checked.add(toKey(values.key));
      this.warnings.append(...warnOfBrokenJSON(values, this.source));
    }
    const leftCount = this.plan.overwrite.count - this.checked.size;
    this.progress.textContent = `Not checked for invalid JSON: ${plural(leftCount, 'key')}. `;
    this.rest.hidden = !leftCount;
    this.view.hidden = !leftCount && !this.warnings.hasChildNodes();
  }

  async checkAll() {
    this.button.hidden = true;
    try {
      /** @type {Plan | null} */
      let part = this.plan;
      let start = '';
      while (part && !this.rest.hidden) {
        /** @type {string[]} */
        const keys = (part.overwrite.items ?? []).map(keyOf).filter(key => key > start);
        if (!keys.length) return; // the keys that are left have binary names
        start = keys.find(key => !this.checked.has(key)) ?? keys[keys.length - 1];
        part = await this.load(start, () => this.view.isConnected);
      }
    } catch (error) {
      this.progress.append(`Could not load the values: ${explainError(error)} `);
      this.button.hidden = false;
    }
  }
}

// Group shows one group of a plan.
class Group {
  blocks = el('div', {ariaLive: 'off'});
  moreButton = el('button', {type: 'button', onclick: () => this.showMore()});
  failure = Object.assign(warning(''), {role: 'alert'});
  observer = new IntersectionObserver(entries => this.onScroll(entries));
  isWanted = () => this.blocks.isConnected;
  isLoadingKeys = false;
  isLoadingValues = false;
  /** @type {Row[]} */
  rows = [];
  /** @type {Set<number>} the index of the first row of each block on the screen */
  visible = new Set();

  /**
   * @param {Plan} plan
   * @param {Source} source
   * @param {GroupName} name
   */
  constructor(plan, source, name) {
    this.plan = plan;
    this.source = source;
    this.name = name;
    this.count = plan[name].count;
    this.hasValues = name !== 'keep' && name !== 'leased';
  }

  /**
   * @param {string} title
   * @returns {HTMLElement}
   */
  draw(title) {
    const items = this.plan[this.name].items ?? [];
    this.addRows(items.slice(0, rowsPerBlock));
    this.drawValues(this.plan, false);
    const folders = describeFolders(items.map(keyOf), this.count);
    return el('div', {className: 'group'}, el('h3', {}, title), ...folders, this.blocks, this.failure, this.moreButton);
  }

  /** @param {{key?: string}[]} items */
  addRows(items) {
    for (const item of items) {
      const key = keyOf(item);
      const isPending = this.hasValues && item.key !== undefined;
      const output = el('div', {className: 'diff'});
      if (this.hasValues) output.append(note(isPending ? 'Loading…' : 'The name is binary, so no values are shown'));
      const label = this.source.isPast ? el('a', {href: `#keys/${keyPath(key)}`}, keyText(key)) : keyText(key);
      if (this.rows.length % rowsPerBlock === 0) {
        this.blocks.append(el('ol', {start: this.rows.length}));
        this.observer.observe(this.blocks.lastChild);
      }
      this.blocks.lastChild.append(el('li', {}, el('p', {className: 'key'}, label), output));
      this.rows.push({key, output, isPending});
    }
    const moreCount = Math.min(this.count - this.rows.length, rowsPerClick);
    this.moreButton.textContent = `Show ${plural(moreCount, 'more key')}`;
    this.moreButton.hidden = !moreCount;
  }

  async showMore() {
    if (this.isLoadingKeys) return;
    this.isLoadingKeys = true;
    this.failure.textContent = '';
    const first = this.rows.length;
    const end = Math.min(this.count, first + rowsPerClick);
    try {
      while (this.rows.length < end) {
        const lastKey = this.rows.at(-1)?.key ?? '';
        const part = await this.source.load(lastKey, this.isWanted);
        if (!part) return;
        const items = part[this.name].items?.filter(item => keyOf(item) > lastKey);
        if (!items?.length) throw new Error('the next key is too long to be listed');
        const isFirstPart = this.rows.length === first;
        this.addRows(items.slice(0, end - this.rows.length));
        // The button moves to the end, so the keyboard continues at the first new key.
        if (isFirstPart) Object.assign(this.blocks.querySelectorAll('li')[first], {tabIndex: -1}).focus();
      }
    } catch (error) {
      this.failure.textContent = `Could not load the keys: ${explainError(error)}`;
    } finally {
      this.isLoadingKeys = false;
    }
  }

  /** @param {IntersectionObserverEntry[]} entries */
  onScroll(entries) {
    for (const {target, isIntersecting} of entries) {
      const index = /** @type {HTMLOListElement} */ (target).start;
      if (isIntersecting) this.visible.add(index);
      else this.visible.delete(index);
    }
    this.loadValues();
  }

  /** @returns {Row | undefined} */
  nextPendingRow() {
    const rows = [...this.visible, 0].flatMap(start => this.rows.slice(start, start + rowsPerBlock));
    return rows.find(row => row.isPending);
  }

  async loadValues() {
    if (this.isLoadingValues) return;
    this.isLoadingValues = true;
    let row = this.nextPendingRow();
    while (row && (await this.loadValuesFrom(row))) row = this.nextPendingRow();
    this.isLoadingValues = false;
  }

  /**
   * loadValuesFrom loads the values of a row and of those after it. It reports whether it has succeeded.
   * @param {Row} row
   * @returns {Promise<boolean>}
   */
  async loadValuesFrom(row) {
    try {
      const part = await this.source.load(row.key, this.isWanted);
      if (!part) return false;
      this.drawValues(part, true);
    } catch (error) {
      const retry = el('button', {type: 'button', onclick: () => this.loadValues()}, 'Retry');
      row.output.replaceChildren(warning(`Could not load the values: ${explainError(error)}`), retry);
      return false;
    }
    // A member sends the values of the first key whatever their size, unless it has an older version.
    if (row.isPending) row.output.replaceChildren(note('Too large for this member to show'));
    row.isPending = false;
    return true;
  }

  /**
   * @param {Plan} part
   * @param {boolean} warns false for the first values, which are close to the warnings at the top
   */
  drawValues(part, warns) {
    const valuesByKey = new Map(part.values?.map(values => [toKey(values.key), values]));
    for (const row of this.rows) {
      const values = row.isPending && valuesByKey.get(row.key);
      if (!values) continue;
      const [before, after] = versionsOf(values, this.source);
      const warnings = warns ? warnOfBrokenJSON(values, this.source) : [];
      const maxLines = before && after ? maxChangedLines : undefined;
      drawInTurn(row.output, () => [...warnings, ...describeLease(values), ...diff(before, after, maxLines)]);
      row.isPending = false;
    }
  }
}

/** @type {(text: string) => HTMLElement} */
const note = text => el('p', {className: 'quiet'}, text);

/**
 * describeLease says whether a key of a past change expires. Plans for Undo and Import have no values of such keys.
 * @param {Values} values
 * @returns {HTMLElement[]}
 */
function describeLease({current_leased, restored_leased}) {
  if (current_leased) return [note('Written with a lease or TTL, so Undo skips it')];
  return restored_leased ? [note('Had a lease or TTL before, so Undo skips it')] : [];
}

/**
 * versionsOf returns the earlier and the later version of a key.
 * @param {Values} values
 * @param {Source} source
 * @returns {[Version, Version]}
 */
function versionsOf(values, {isPast}) {
  /** @type {(value?: string, value_b64?: string) => Version} */
  const versionOf = (value, value_b64) => (value === undefined && !value_b64 ? null : {value, value_b64});
  const current = versionOf(values.current, values.current_b64);
  const restored = versionOf(values.restored, values.restored_b64);
  return isPast ? [restored, current] : [current, restored];
}

/**
 * warnOfBrokenJSON returns a warning if invalid JSON replaces valid JSON.
 * @param {Values} values
 * @param {Source} source
 * @returns {HTMLElement[]}
 */
function warnOfBrokenJSON(values, source) {
  const reason = brokenJSONReason(...versionsOf(values, source));
  const effect = source.isPast ? 'became invalid JSON' : 'will no longer be valid JSON';
  return reason ? [warning(`${keyText(toKey(values.key))} ${effect}: ${reason}`)] : [];
}

/**
 * describeFolders counts a group's keys by folder, because the first keys alone would not show that it also includes
 * another application's folder.
 * @param {string[]} keys the group's first keys, in order
 * @param {number} count the size of the group
 * @returns {HTMLElement[]}
 */
function describeFolders(keys, count) {
  if (count < minKeysForFolders) return [];
  const folders = [...countByFolder(keys)].slice(0, maxShownFolders);
  const bound = keys.length < count ? 'At least ' : '';
  const lines = folders.map(([place, keyCount]) => `${bound}${plural(keyCount, 'key')} ${place}`);
  const counted = folders.reduce((sum, [, keyCount]) => sum + keyCount, 0);
  if (counted < count) lines.push(`${plural(count - counted, 'more key')}, in these folders or in others`);
  return [el('ul', {className: 'folders'}, ...lines.map(line => el('li', {}, line)))];
}

/**
 * countByFolder returns the number of keys directly in the folder that contains all of them, and under each of its
 * subfolders. The keys of the map are phrases such as "under app/jobs/".
 * @param {string[]} keys
 * @returns {Map<string, number>}
 */
function countByFolder(keys) {
  /** @type {string[]} */
  const parents = parentsOf(keys[0] ?? '');
  const parent = parents.findLast(folder => keys.at(-1)?.startsWith(folder)) ?? '';
  const inParent = parent ? `directly in ${keyText(parent)}` : 'outside any folder';
  const counts = new Map();
  for (const key of keys) {
    const slash = key.indexOf('/', parent.length);
    const place = slash < 0 ? inParent : `under ${keyText(key.slice(0, slash + 1))}`;
    counts.set(place, (counts.get(place) ?? 0) + 1);
  }
  return counts;
}
