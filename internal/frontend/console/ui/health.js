// The verdict, the problems, the reach of undo and the latest backup. The rules are those of pontoon status, in
// internal/cli/survey.go.

import {$, duration, el, plural, setText} from './lib.js';
import {memberName, members, views} from './members.js';
import {formatTime} from './times.js';

export function drawHealth() {
  if (!members().every(({id}) => views.has(id))) return; // some have not been asked yet
  const statuses = members().map(latestStatus).filter(Boolean),
    problems = members().flatMap(problemsOf),
    backups = statuses.map(status => status.backups).filter(Boolean);

  const verdict = !works(statuses) ? 'Unavailable' : problems.length ? 'Impaired' : 'Healthy';
  setText($('health'), verdict);
  $('health').className = verdict.toLowerCase();
  drawProblems(problems);
  setText($('undo-reach'), describeUndo(statuses, backups));
  setText($('latest-backup'), describeBackups(backups));
}

// latestStatus returns the status of a member, or null if it has not responded to the latest request.
function latestStatus({id}) {
  const {status, again} = views.get(id);
  return !again && status.id === id ? status : null;
}

function problemsOf(member) {
  const status = latestStatus(member);
  if (!status) return [`Member ${memberName(member.id)} is not responding: start it, or check the network`];
  return (status.problems || []).map(problem => `Member ${memberName(member.id)}: ${problem}`);
}

// works reports whether a majority follows a leader that commits writes, and some member serves clients.
function works(statuses) {
  const [leader] = statuses.filter(status => status.role === 'leader').sort((a, b) => b.term - a.term);
  if (!leader || leader.commit_stalled) return false;
  const following = statuses.filter(status => status.leader === leader.id),
    isVoter = ({role}) => role !== 'learner';
  const hasMajority = following.filter(isVoter).length > members().filter(isVoter).length / 2;
  return hasMajority && following.some(status => !status.unavailable && !status.diverged);
}

function drawProblems(problems) {
  const list = $('problems');
  if (list.textContent === problems.join('')) return; // so that users can select the text
  list.replaceChildren(...problems.map(problem => el('li', {}, problem)));
}

const secondsSince = time => (Date.now() - new Date(time)) / 1000;

// describeUndo says how far back undo reaches. It mentions backups only if they reach further than the history.
function describeUndo(statuses, backups) {
  const [current] = statuses.filter(status => !status.diverged).sort((a, b) => b.applied_index - a.applied_index);
  const since = current?.history?.since;
  let text = 'no change has a recorded time yet';
  if (since) {
    const age = duration(secondsSince(since)).replace(' ', '\u00a0'); // keeps the number and its unit on one line
    text = `every change since ${formatTime(since)} (${age})`;
  }

  const starts = backups
    .filter(({oldest, encrypted}) => oldest && !encrypted)
    .map(({oldest}) => new Date(oldest))
    .filter(oldest => !since || oldest < new Date(since));
  if (starts.length) text += `; from backups, back to ${formatTime(Math.min(...starts))}`;
  return text;
}

function describeBackups(backups) {
  if (!backups.length) return 'off';
  const [latest] = backups
    .map(({latest}) => latest)
    .filter(Boolean)
    .sort((a, b) => new Date(b.time) - new Date(a.time));
  if (!latest) return 'none yet';

  const age = secondsSince(latest.time),
    keys = plural(latest.keys, 'key');
  if (age < -60) return `the latest is dated ${duration(-age)} in the future, with ${keys}; check the clocks`;
  return `the latest was written ${duration(age)} ago, with ${keys}`;
}
