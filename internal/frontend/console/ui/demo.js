// The strip at the top of the page in pontoon demo: a counter that the demo increments, and buttons that stop and
// start members. Only the demo serves a page with this script, and only it handles these requests.

import {el, formatNumber, setText, sleep} from './lib.js';

const pollIntervalMs = 250;

const statusLine = el('p', {role: 'status'});
const counter = el('b');
const stopButton = el('button', {className: 'main', onclick: () => perform('stop')}, 'Stop the leader');
const startButton = el('button', {onclick: () => perform('start')});
const strip = el(
  'section',
  {id: 'demo', ariaLabel: 'Demo', tabIndex: -1},
  el('a', {href: '#keys/demo/counter'}, 'Counter', counter),
  statusLine,
  el('div', {className: 'bar'}, startButton, stopButton),
);
document.querySelector('header').after(strip);

// turns keeps the requests in order, so that an earlier state never enables the buttons during an action.
let turns = Promise.resolve();
let isActing = false;
let isForbidden = false; // the demo has rejected this tab's token, so polling is pointless until the next login

// request sends a request after all earlier ones, and draws the state.
function request(method, action) {
  turns = turns.then(async () => {
    const state = await send(method, action);
    if (method === 'POST') isActing = false;
    isForbidden = !!state.isForbidden;
    draw(state);
  });
  return turns;
}

// logIn exchanges the secret at the end of the printed URL for a token. It removes the secret from the URL, and keeps
// the token for this tab only.
function logIn() {
  const secret = location.hash.match(/^#cluster\/(\w+)$/)?.[1];
  if (!secret) return;
  window.history.replaceState(null, '', '#cluster');
  turns = turns.then(async () => {
    const {token} = await send('POST', 'login', secret);
    if (token) sessionStorage.setItem('demo', token);
    isForbidden = false;
  });
}

// send sends a request to the demo and returns its state (the type state in internal/cli/demo/server.go). If the
// request fails, the result has only two fields: hasEnded if the demo is gone, and isForbidden for a wrong token.
async function send(method, action, token = sessionStorage.getItem('demo')) {
  const options = {method, cache: 'no-store', headers: {Authorization: `Bearer ${token}`}};
  const response = await fetch(`/demo/${action}`, options).catch(() => null);
  if (response?.ok) return response.json().catch(() => ({hasEnded: true}));
  return {hasEnded: !response || response.status === 503, isForbidden: response?.status === 403};
}

// perform asks the demo to stop the leader or to start the stopped members.
function perform(action) {
  isActing = true;
  startButton.disabled = true;
  stopButton.disabled = true;
  request('POST', action);
}

// hasMajority reports whether most of the demo's members are running.
const hasMajority = state => state.stopped.length < state.members / 2;

function listMembers(ids) {
  const noun = ids.length > 1 ? 'members' : 'member';
  return `${noun} ${new Intl.ListFormat('en-GB').format(ids.map(String))}`;
}

function describe(state) {
  if (state.hasEnded) return 'The demo has ended. To start another one, run pontoon demo.';
  if (state.isForbidden) return 'To stop members here, open the address that pontoon demo printed.';
  if (state.lost) return 'An acknowledged write was lost. This must not happen: please report it.';
  if (state.problem) return `${state.problem}.`;
  if (state.failure && hasMajority(state)) return `Writes are failing: ${state.failure}.`;
  if (!state.outage) return 'It increases twice a second. Stop the leader, and see what happens to the writes.';
  if (state.summary) return state.summary;
  if (hasMajority(state)) return 'Writes are waiting for a new leader.';
  return `Writes are waiting because no majority is running. Start ${listMembers(state.stopped)} again.`;
}

function draw(state) {
  setText(statusLine, describe(state));
  if (state.hasEnded || state.isForbidden) {
    startButton.hidden = true;
    stopButton.hidden = true;
    return;
  }
  setText(counter, formatNumber(state.count));
  stopButton.disabled = isActing || !state.leader || state.stopped.includes(state.leader);
  stopButton.hidden = !hasMajority(state); // there can be no leader
  startButton.hidden = !state.stopped.length;
  startButton.disabled = isActing;
  setText(startButton, `Start ${listMembers(state.stopped)}`);

  const areWritesPaused = state.outage && !state.summary;
  if (areWritesPaused) dispatchEvent(new Event('election')); // makes the page look for votes immediately
}

// run polls the demo's state whenever the page is visible.
async function run() {
  while (true) {
    if (!document.hidden && !isForbidden) await request('GET', 'state');
    await sleep(pollIntervalMs);
  }
}

addEventListener('hashchange', logIn); // the browser does not load the page again if only the secret is new
logIn();
run();
