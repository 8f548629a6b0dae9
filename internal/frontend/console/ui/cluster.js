// The cluster view: its state, the effect of one more failure, and the members with their logs on a common scale.

import {drawChanges} from './changes.js';
import {drawStrips} from './charts.js';
import {drawElection} from './election.js';
import {drawHealth} from './health.js';
import {$, duration, el, home, isLongID, number, setText, size} from './lib.js';
import {addresses, clients, isUp, memberName, members, names, summarise, verdict, views} from './members.js';

const cells = 40; // of a log
const rows = new Map(); // member ID → its row, which is kept, so that users can click on what it contains

export function drawCluster() {
  if (!home.status) return;
  const now = summarise(),
    [head, rest] = verdict(now);
  setText($('verdict'), head);
  setText($('outlook'), rest);
  drawHealth();
  drawElection();
  drawMembers();
  drawStrips();
  drawChanges();
}

function drawMembers() {
  const all = members(),
    statuses = [...views.values()].map(view => view.status).filter(Boolean);
  // A former leader needs a moment to notice the new one, so the highest term counts.
  const lead = statuses.filter(status => status.role === 'leader').sort((a, b) => b.term - a.term)[0];
  const matches = new Map(lead?.peers.map(peer => [peer.id, peer.match_index])); // all logs at the same moment
  const lengths = new Map(
    all
      .map(({id}) => [id, matches.get(id) ?? views.get(id)?.status?.last_index])
      .filter(([, length]) => length !== undefined),
  );
  const end = lead?.last_index || Math.max(0, ...lengths.values()),
    each = cellSize(end, Math.min(end, ...lengths.values())),
    committed = Math.max(0, ...statuses.map(status => status.committed_index));
  setText($('scale'), each === 1 ? `Log, the last ${cells} entries` : `Log, ${number(each)} entries per cell`);
  for (const id of rows.keys()) if (!all.some(member => member.id === id)) rows.delete(id);
  const shown = all.map(({id}) => rows.get(id) || rows.set(id, newRow(id)).get(id)),
    body = $('members').tBodies[0];
  if (shown.length !== body.rows.length || shown.some((row, i) => row !== body.rows[i])) body.replaceChildren(...shown);
  for (const member of all) drawMember(member, lead?.id, lengths.get(member.id), {end, each, committed});
}

function cellSize(end, shortest) {
  // in entries: 1, 2 or 5 times a power of ten, so that the end of the shortest log is visible
  const need = Math.max(1, ((end - shortest) * 1.2) / cells),
    power = 10 ** Math.floor(Math.log10(need));
  return Math.min(
    [1, 2, 5, 10].map(n => n * power).find(step => step >= need),
    Math.ceil(end / cells) || 1,
  );
}

function newRow(id) {
  const row = el(
    'tr',
    {},
    el('th', {scope: 'row'}, el('div', {}, el('b'), el('span', {}, el('span'), el('small')))),
    el('td', {className: 'log'}),
    ...Array.from({length: 5}, () => el('td')),
  );
  row.dataset.member = id;
  return row;
}

function drawMember({id, role}, leader, length, log) {
  // length is undefined if unknown
  const {status = {}, at} = views.get(id) || {},
    row = rows.get(id),
    [, picture, ...facts] = row.cells,
    [does, where] = row.querySelector('th span').children,
    bytes = value => (value ? size(value) : '–');
  let state = role === 'learner' ? 'learner' : status.role || 'voter';
  if (!isUp(id)) state = at ? `no response for ${duration((Date.now() - at) / 1000)}` : 'no response';
  else if (id === leader) state = 'leader';
  else if (state === 'leader') state = 'was leader';
  row.className = !isUp(id) ? 'silent' : state === 'leader' ? 'leader' : '';
  row.cells[0].className = names.has(id) || isLongID(id) ? 'long-id' : '';
  setText(row.querySelector('th b'), memberName(id));
  setText(does, isUp(id) && status.term ? `${state}, term ${status.term}` : state);
  const address = addresses.get(id) || '';
  setText(where, names.has(id) ? `${address}, ID ${id}` : address);
  where.title = `Peer address. Client URL: ${clients.get(id) || 'unknown'}`;
  picture.ariaLabel = length === undefined ? null : `log up to ${number(length)}`;
  picture.replaceChildren(length === undefined ? 'unknown' : logCells(length, log));
  const texts = {
    Behind: length === undefined ? '–' : number(Math.max(0, log.end - length)),
    Data: bytes(status.sizes?.state_bytes),
    'Disk free': bytes(status.disk_free_bytes),
    Memory: bytes(status.memory_bytes),
    Version: status.version || '–',
  };
  for (const [i, [name, text]] of Object.entries(texts).entries()) {
    facts[i].dataset.name = name; // shown on narrow screens, which have no table head
    setText(facts[i], text);
  }
}

function logCells(length, {end, each, committed}) {
  const starts = Array.from({length: cells}, (_, i) => end - (cells - i) * each);
  const classOf = start => {
    if (start + each <= 0) return 'unused'; // before the first entry of a short log
    if (start >= length) return '';
    return start < committed ? 'sure' : 'open';
  };
  return el('div', {}, ...starts.map(start => el('i', {className: classOf(start)})));
}

// ---- The logo has a bar for each member: taller for the leader, hollow if the member does not respond.

export function drawMark() {
  $('rafts').replaceChildren(
    ...members().map(({id}) => el('i', {className: id === home.status.leader ? 'leader' : isUp(id) ? '' : 'gone'})),
  );
}
