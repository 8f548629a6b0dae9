// The strip at the top of the page in pontoon demo: a counter that the demo increments, and buttons that stop and
// start members. Only the demo serves a page with this script, and only it handles these requests.

import {$, el, inWords, number, pause, setText} from './lib.js';

const text = el('p', {role: 'status'}),
  count = el('b'),
  stop = el('button', {className: 'main', onclick: () => act('stop')}, 'Stop the leader'),
  start = el('button', {onclick: () => act('start')});
document
  .querySelector('header')
  .after(
    el(
      'section',
      {id: 'demo', ariaLabel: 'Demo'},
      el('a', {href: '#keys/demo/counter'}, 'Counter', count),
      text,
      el('div', {className: 'bar'}, start, stop),
    ),
  );

// The address on the terminal ends with a secret. It is kept for this tab only, and removed from the address.
const secret = location.hash.match(/^#cluster\/(\w+)$/)?.[1];
if (secret) history.replaceState(null, '', '#cluster');

async function send(method, action, token = sessionStorage.getItem('demo')) {
  const options = {method, cache: 'no-store', headers: {Authorization: `Bearer ${token}`}};
  const answer = await fetch(`/demo/${action}`, options).catch(() => null);
  if (answer?.ok) return answer.json();
  return {ended: !answer || answer.status === 503, refused: answer?.status === 403};
}

async function act(action) {
  stop.disabled = start.disabled = true;
  draw(await send('POST', action));
}

const members = ids => `member${ids.length > 1 ? 's' : ''} ${ids.join(' and ')}`;

function describe(now) {
  if (now.ended) return 'The demo has ended. To start another one, run pontoon demo.';
  if (now.refused) return 'To stop members here, open the address that pontoon demo printed.';
  if (now.lost) return 'An acknowledged write was lost. This must not happen: please report it.';
  if (now.problem) return `${now.problem}.`;
  if (now.failure && now.stopped.length < 2) return `Writes are failing: ${now.failure}.`;
  if (!now.outage) return 'It increases twice a second. Stop the leader, and see what happens to the writes.';
  if (now.summary) return now.summary;
  if (now.stopped.length > 1)
    return `Writes are waiting because ${inWords(now.stopped.length)} of three members are stopped. Start them again.`;
  return 'Writes are waiting for a new leader.';
}

function draw(now) {
  const unusable = now.ended || now.refused;
  setText(text, describe(now));
  if (!unusable) setText(count, number(now.count));
  stop.hidden = start.hidden = unusable;
  if (unusable) return;
  stop.disabled = !now.leader || now.stopped.includes(now.leader);
  stop.hidden = now.stopped.length > 1; // there can be no leader
  start.hidden = !now.stopped.length;
  start.disabled = false;
  setText(start, `Start ${members(now.stopped)}`);
  if (now.outage && !now.summary) dispatchEvent(new Event('hashchange')); // makes the page look for votes immediately
}

async function run() {
  if (secret) {
    const {token} = await send('POST', 'login', secret);
    if (token) sessionStorage.setItem('demo', token);
  }
  for (; ; await pause(250)) if (!document.hidden) draw(await send('GET', 'state'));
}

run();
