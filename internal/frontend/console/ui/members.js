// What this page knows about the members. The member that serves it queries the others (GET /v1/status?member=2).

import {byID, call, get, home, inWords} from './lib.js';

export const views = new Map(); // member ID → {status, at, again}: its last status, when it arrived, and when to retry
export const clients = new Map(); // member ID → its client URL, if known
export const addresses = new Map(); // member ID → host and port of its peer URL, which identify it if its ID changes
export const names = new Map(); // member ID → its name from etcd's settings, if it has one
let settled = 0; // the last term in which this page has seen a leader
const maxPollGap = 5000; // in milliseconds

// memberName returns a member's name, or its ID if it has none. The commands do the same, in internal/cli/names.go.
export const memberName = id => names.get(id) ?? String(id);

export async function observe(closely) {
  // closely: query all members
  const status = await get('/v1/status');
  Object.assign(home, {id: status.id, status});
  views.set(status.id, {status, at: Date.now()});
  const electing = !status.leader || status.term !== settled;
  if (closely || electing) await Promise.all(status.peers.map(peer => askPeer(peer.id, electing ? 300 : 3000)));
  if (status.leader) settled = status.term;
}

async function askPeer(id, delay) {
  const old = views.get(id);
  if (old?.again > Date.now()) return;
  // After a gap in the polling, the old status says nothing about when the member failed, or about its log at that time.
  const isContinuous = Date.now() - (old?.again ?? old?.at) < maxPollGap;
  const kept = isContinuous ? old : {};
  const status = await get(`/v1/status?member=${id}`).catch(() => null);
  views.set(id, status ? {status, at: Date.now()} : {...kept, again: Date.now() + delay});
}

// switchMember sends the requests of this page to another member from now on. probe is the path to test each member
// with. It returns null if no member passes.
export async function switchMember(probe) {
  for (const url of [...otherMembers().map(([, url]) => url), '']) {
    const options = {url, signal: AbortSignal.timeout(2000)};
    const status = await call(probe, options)
      .then(() => get('/v1/status', options))
      .catch(() => null);
    if (status) return Object.assign(home, {id: status.id, url, status, unavailable: ''});
  }
  return null;
}

// otherMembers returns the IDs and client URLs, those of members that are up first.
export const otherMembers = () =>
  [...clients].filter(([id, url]) => url && id !== home.id).sort(([a], [b]) => isUp(b) - isUp(a));

export async function learnClients() {
  const all = (await get('/v1/members')).members;
  clients.clear();
  for (const {id, name, client_url, peer_urls} of all) {
    if (name && name !== `pontoon-${id}`) names.set(id, name);
    else names.delete(id);
    clients.set(id, client_url?.replace(/\/$/, ''));
    addresses.set(id, peer_urls[0].replace(/^https?:\/\//, ''));
  }
}

export const members = () =>
  !home.status
    ? []
    : [
        ...home.status.peers,
        {id: home.id, role: home.status.role === 'learner' ? 'learner' : 'voter', active: true},
      ].sort(byID);
export const isUp = id =>
  members().some(member => member.id === id && member.active) || Date.now() - views.get(id)?.at < 2500;

export function summarise() {
  const voters = members().filter(member => member.role === 'voter'),
    up = voters.filter(member => isUp(member.id));
  const {leader = 0, term = 0} = home.status || {},
    quorum = Math.floor(voters.length / 2) + 1;
  return {voters, up, quorum, leader, term, spare: up.length - quorum};
}

export function verdict({voters, up, quorum, leader, spare}) {
  const all = up.length === voters.length;
  if (voters.length === 1)
    return [
      'Single-member cluster',
      'Acknowledged writes are safe as long as its disk works. A cluster of three members survives the failure of one.',
    ];
  if (up.length < quorum)
    return [
      `No majority: member ${memberName(home.id)} reaches ${up.length > 1 ? inWords(up.length - 1) : 'none'} ` +
        `of the other ${inWords(voters.length - 1)}`,
      `Writes fail until ${inWords(quorum - up.length)} more ${quorum - up.length === 1 ? 'is' : 'are'} up. ` +
        'Reads fail too, unless they ask for stale data. No acknowledged write is lost.',
    ];
  if (!leader)
    return [
      'The members are electing a leader',
      'Writes wait for the new leader, usually for less than a second. Reads wait, too.',
    ];
  const count = all
    ? `${voters.length === 2 ? 'Both' : `All ${inWords(up.length)}`} members are up`
    : `${up.length} of ${voters.length} members ${up.length === 1 ? 'is' : 'are'} up`;
  return [
    `${count}; member ${memberName(leader)} is the leader`,
    spare
      ? `The cluster survives the failure of ${spare === 1 ? 'one member' : `${inWords(spare)} members`}. ` +
        'If the leader fails, writes are delayed by up to about a second.'
      : `If one ${all ? '' : 'more '}fails, writes stop until a majority is up again. ` +
        'Reads fail too, unless they ask for stale data. No acknowledged write will be lost.',
  ];
}
