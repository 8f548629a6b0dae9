// Elections. The status of a member includes its last vote, so elections between two polls are shown, too.

import {$, byID, duration, el, home, isLongID, setText} from './lib.js';
import {isUp, memberName, summarise, views} from './members.js';

// The last election: {since, until, former, first, leader, term, ballots, lines}.
// until is 0 while there is no leader.
let election = null;
let last = null; // what watchElection saw before: {at, leader, term}

export function watchElection() {
  const {leader, term} = summarise(),
    statuses = [...views.values()].map(view => view.status).filter(Boolean);
  if (last && (!election || election.until) && (!leader || term > last.term))
    election = {since: last.at, until: 0, former: last.leader, first: last.term, ballots: new Map(), lines: []};
  last = {at: Date.now(), leader, term};
  if (!election && leader && statuses.length > 1) election = recall(leader, term, statuses);
  if (!election?.since) return;
  // Counting continues after the election, because a voter's status can arrive later than the winner's.
  statuses.sort((a, b) => (b.vote === b.id) - (a.vote === a.id)).forEach(count);
  if (leader && !election.until) Object.assign(election, {until: Date.now(), leader, term});
}

// recall returns the latest election according to the members, which keep their votes. So this page can also show an
// election that took place before it was opened.
function recall(leader, term, statuses) {
  const voted = statuses.filter(status => status.term === term && status.vote).sort(byID),
    votes = new Map(voted.map(({id, vote}) => [id, vote])),
    since = Date.parse(statuses.find(status => status.id === leader)?.leader_since || home.status.leader_since);
  return {until: since || 1, leader, term, ballots: new Map(votes.size ? [[term, votes]] : []), lines: []};
}

function count({id, term, vote}) {
  if (term <= election.first || !vote) return;
  if (!election.ballots.has(term)) election.ballots.set(term, new Map());
  election.ballots.get(term).set(id, vote);
  tell(
    vote === id
      ? `Member ${memberName(id)} becomes a candidate in term ${term} and votes for itself`
      : `Member ${memberName(id)} votes for member ${memberName(vote)} in term ${term}`,
  );
}

// tell adds an event. Events have no times: the page learns of them by polling, which is slower than most elections.
function tell(text) {
  if (election.lines.includes(text)) return;
  election.lines.push(text);
  election.drawn = false;
}

export function drawElection() {
  $('election').hidden = !election;
  if (!election) return;
  setText($('election').firstElementChild, headline());
  if (election.drawn) return;
  election.drawn = election.until > 0;
  const {former, ballots, lines} = election,
    now = summarise();
  const nobody = election.until
    ? 'The votes are unknown.'
    : now.up.length < now.quorum
      ? `No member can win: ${now.quorum} votes are needed.`
      : 'There is no candidate yet. Members wait for random times, so that usually only one starts an election.';
  const votes = ballots.size
    ? [...ballots].sort(([a], [b]) => a - b).map(([term, given]) => ballot(term, given, now))
    : [el('p', {className: 'quiet'}, nobody)];
  const fallen = isUp(former)
    ? `Member ${memberName(former)} is no longer the leader`
    : `Member ${memberName(former)}, the leader, stopped responding`;
  const events = (former ? [fallen, ...lines] : lines).map(text => el('li', {}, text));
  if (election.since && election.until)
    events.push(el('li', {}, `Member ${memberName(election.leader)} is the leader in term ${election.term}`));
  $('election').lastElementChild.replaceChildren(el('div', {}, ...votes), el('ol', {className: 'events'}, ...events));
}

function headline() {
  const {since, until, leader, term} = election,
    took = `${((Date.now() - since) / 1000).toFixed(1)} s`,
    ago = until > 1 ? `, ${duration((Date.now() - until) / 1000)} ago` : '';
  if (!until) return `No leader for about ${took}`;
  return `The last election: member ${memberName(leader)} became the leader in term ${term}${ago}`;
}

// mark returns the text in the box for a member's vote.
const mark = id => (isLongID(id) ? '✓' : id);

function ballot(term, votes, {voters, quorum}) {
  // a box for each vote, and a line that marks the majority
  const rows = [...new Set(votes.values())].map(candidate => {
    const given = [...votes].filter(([, choice]) => choice === candidate).map(([id]) => id);
    // The quorum may have changed since the election, but a leader had the majority of that time.
    const won = given.length >= quorum || (term === election.term && candidate === election.leader);
    const boxes = voters.map((_, i) => el('span', {className: given[i] ? 'full' : ''}, mark(given[i] || '')));
    boxes.splice(quorum, 0, el('i'));
    const ariaLabel = `votes of ${given.map(memberName).join(', ')}`;
    return el(
      'p',
      {},
      el('span', {}, `Member ${memberName(candidate)}`),
      el('span', {className: 'boxes', role: 'img', ariaLabel}, ...boxes),
      el('span', {className: 'quiet'}, won ? 'has the majority' : `${given.length} of ${quorum} needed`),
    );
  });
  return el('div', {className: 'ballot'}, el('h3', {}, `Term ${term}`), el('div', {}, ...rows));
}
