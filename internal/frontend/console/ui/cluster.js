// The cluster view: its state, the effect of one more failure, and the members with their logs on a common scale.

import {drawChangeButtons} from './changes.js';
import {drawCharts} from './charts.js';
import {drawElection} from './election.js';
import {drawHealth} from './health.js';
import {$, currentMember, el, formatDuration, formatNumber, formatSize, isLongID, setText} from './lib.js';
import {
  addresses,
  clientURLs,
  customNames,
  describeCluster,
  findLeader,
  hasLostContact,
  isUp,
  knownStatuses,
  memberName,
  members,
  polls,
  summarizeCluster,
} from './members.js';

const cellsPerLog = 40;
const scaleMargin = 1.2; // the cells cover this multiple of the largest lag, so that the shortest log fills some

// columns describes the table of members. draw fills a cell, given the member's data from drawMembers. A column's
// header and cells have the column's name in data-name, for the style sheet.
const columns = [
  {name: 'Member', newCell: newHeading, draw: drawHeading},
  {name: 'Log', headerID: 'scale', newCell: () => el('td', {className: 'log'}), draw: drawLog},
  textColumn('Behind', describeLag),
  textColumn('Data', ({status}) => sizeOrDash(status.sizes?.state_bytes)),
  textColumn('Disk free', ({status}) => sizeOrDash(status.disk_free_bytes)),
  textColumn('Memory', ({status}) => sizeOrDash(status.memory_bytes)),
  textColumn('Version', ({status}) => status.version || '–'),
];

function textColumn(name, describe) {
  return {name, newCell: () => el('td'), draw: (cell, data) => setText(cell, describe(data))};
}

// rows maps a member ID to its table row. Rows are reused, so that users can click on what they contain.
const rows = new Map();

// drawCluster updates the whole cluster view.
export function drawCluster() {
  if (!currentMember.status) return;
  const [headline, outlook] = describeCluster(summarizeCluster());
  setText($('verdict'), headline);
  setText($('outlook'), outlook);
  drawHealth();
  drawElection();
  drawMembers();
  drawCharts();
  drawChangeButtons();
}

// drawMembers updates the table of members.
function drawMembers() {
  const allMembers = members();
  const statuses = knownStatuses();
  const leader = findLeader(statuses);
  const lastIndexes = findLastIndexes(allMembers, leader);
  const scale = chooseScale(lastIndexes, leader, statuses);
  if (!$('members').tHead.rows.length) $('members').tHead.append(newHeader());
  setText($('scale'), describeScale(scale));
  updateRows(allMembers);
  for (const member of allMembers) {
    const row = rows.get(member.id);
    row.className = rowClass(member.id, leader?.id);
    const data = {
      member,
      status: polls.get(member.id)?.status ?? {},
      leaderID: leader?.id,
      lastIndex: lastIndexes.get(member.id), // undefined if the index is unknown
      scale,
    };
    for (const [i, column] of columns.entries()) column.draw(row.cells[i], data);
  }
}

// findLastIndexes returns a map from member ID to the last index of that member's log, if the index is known. It
// prefers the match indexes in the leader's status, because they describe all logs at the same moment.
function findLastIndexes(allMembers, leader) {
  const matchIndexes = new Map(leader?.peers.map(peer => [peer.id, peer.match_index]));
  const lastIndexes = new Map();
  for (const {id} of allMembers) {
    const lastIndex = matchIndexes.get(id) ?? polls.get(id)?.status?.last_index;
    if (lastIndex !== undefined) lastIndexes.set(id, lastIndex);
  }
  return lastIndexes;
}

// chooseScale returns the scale on which all logs are drawn. Its last cell ends at endIndex.
function chooseScale(lastIndexes, leader, statuses) {
  const endIndex = leader?.last_index || Math.max(0, ...lastIndexes.values());
  const lowestIndex = Math.min(endIndex, ...lastIndexes.values());
  return {
    endIndex,
    entriesPerCell: chooseEntriesPerCell(endIndex, lowestIndex),
    committedIndex: Math.max(0, ...statuses.map(status => status.committed_index)),
  };
}

// chooseEntriesPerCell returns 1, 2 or 5 times a power of ten, so that the end of the shortest log, at lowestIndex, is
// visible. It returns a smaller number if that is enough to show the whole log.
function chooseEntriesPerCell(endIndex, lowestIndex) {
  const needed = Math.max(1, ((endIndex - lowestIndex) * scaleMargin) / cellsPerLog);
  const powerOfTen = 10 ** Math.floor(Math.log10(needed));
  const rounded = [1, 2, 5, 10].map(factor => factor * powerOfTen).find(step => step >= needed);
  const enoughForWholeLog = Math.ceil(endIndex / cellsPerLog) || 1;
  return Math.min(rounded, enoughForWholeLog);
}

function describeScale({entriesPerCell}) {
  if (entriesPerCell === 1) return `Log, the last ${cellsPerLog} entries`;
  return `Log, ${formatNumber(entriesPerCell)} entries per cell`;
}

// updateRows gives the table one row for each member. It leaves the table alone unless the members have changed.
function updateRows(allMembers) {
  const ids = allMembers.map(member => member.id);
  for (const id of rows.keys()) {
    if (!ids.includes(id)) rows.delete(id);
  }
  for (const id of ids) {
    if (!rows.has(id)) rows.set(id, newRow(id));
  }
  const wanted = ids.map(id => rows.get(id));
  const body = $('members').tBodies[0];
  const hasChanged = wanted.length !== body.rows.length || wanted.some((row, i) => row !== body.rows[i]);
  if (hasChanged) body.replaceChildren(...wanted);
}

function newHeader() {
  const newCell = ({name, headerID}) => el('th', headerID ? {id: headerID} : {}, name);
  return newTableRow(newCell);
}

function newRow(id) {
  const row = newTableRow(column => column.newCell());
  row.dataset.member = id;
  return row;
}

// newTableRow returns a row with the cell that newCell returns for each column.
function newTableRow(newCell) {
  const row = el('tr');
  for (const column of columns) {
    const cell = newCell(column);
    cell.dataset.name = column.name;
    row.append(cell);
  }
  return row;
}

function newHeading() {
  return el('th', {scope: 'row'}, el('div', {}, el('b'), el('span', {}, el('span'), el('small'))));
}

// drawHeading shows a member's name, state and address.
function drawHeading(cell, {member, leaderID}) {
  const {id} = member;
  const [stateLabel, addressLabel] = cell.querySelector('span').children;
  cell.className = customNames.has(id) || isLongID(id) ? 'long-id' : '';
  setText(cell.querySelector('b'), memberName(id));
  setText(stateLabel, describeState(member, leaderID));

  const address = addresses.get(id) || '';
  setText(addressLabel, customNames.has(id) ? `${address}, ID ${id}` : address);
  addressLabel.title = `Peer address. Client URL: ${clientURLs.get(id) || 'unknown'}`;
}

function rowClass(id, leaderID) {
  if (hasLostContact()) return '';
  if (!isUp(id)) return 'silent';
  return id === leaderID ? 'leader' : '';
}

// describeState returns a member's role and term, or how long it has been unresponsive.
function describeState(member, leaderID) {
  if (hasLostContact()) return 'unknown';
  const {status = {}, receivedAt} = polls.get(member.id) || {};
  if (!isUp(member.id)) {
    return receivedAt ? `no response for ${formatDuration((Date.now() - receivedAt) / 1000)}` : 'no response';
  }
  const role = describeRole(member, status, leaderID);
  return status.term ? `${role}, term ${status.term}` : role;
}

function describeRole(member, status, leaderID) {
  if (member.id === leaderID) return 'leader';
  if (member.role === 'learner') return 'learner';
  if (status.role === 'leader') return 'was leader';
  return status.role || 'voter';
}

// drawLog shows a member's log.
function drawLog(picture, {lastIndex, scale}) {
  if (lastIndex === undefined) {
    picture.ariaLabel = null;
    picture.replaceChildren('unknown');
    return;
  }
  picture.ariaLabel = `log up to ${formatNumber(lastIndex)}`;
  picture.replaceChildren(logCells(lastIndex, scale));
}

// logCells returns the picture of a log that ends at lastIndex. Each cell stands for the entries that follow its start.
function logCells(lastIndex, {endIndex, entriesPerCell, committedIndex}) {
  const starts = Array.from({length: cellsPerLog}, (_, i) => endIndex - (cellsPerLog - i) * entriesPerCell);
  const classOf = start => {
    if (start + entriesPerCell <= 0) return 'unused'; // before the first entry of a short log
    if (start >= lastIndex) return '';
    return start < committedIndex ? 'sure' : 'open';
  };
  return el('div', {}, ...starts.map(start => el('i', {className: classOf(start)})));
}

function describeLag({lastIndex, scale}) {
  return lastIndex === undefined ? '–' : formatNumber(Math.max(0, scale.endIndex - lastIndex));
}

const sizeOrDash = bytes => (bytes ? formatSize(bytes) : '–');

// drawLogo draws the logo, which has a bar for each member: taller for the leader, hollow if the member is down.
export function drawLogo() {
  $('rafts').replaceChildren(...members().map(({id}) => el('i', {className: logoBarClass(id)})));
}

function logoBarClass(id) {
  if (hasLostContact()) return 'gone';
  if (id === currentMember.status.leader) return 'leader';
  return isUp(id) ? '' : 'gone';
}
