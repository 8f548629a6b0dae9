// The frame of the page: views, header, notices, keyboard shortcuts, and the loop that updates everything.

import {changesPerSecond, sample} from './charts.js';
import {drawCluster, drawMark} from './cluster.js';
import {watchElection} from './election.js';
import {openHelp} from './help.js';
import {begin, follow, onListKey, pace, redraw, search, unfollow, valuePane} from './keys.js';
import {$, duration, el, home, keyOfPath, number, pause, setText} from './lib.js';
import {interruptLongRead} from './longread.js';
import {
  addresses,
  learnClients,
  memberName,
  members,
  observe,
  otherMembers,
  summarise,
  switchMember,
  verdict,
} from './members.js';
import {updateRecent} from './recent.js';
import {isReadOnly, learnRights} from './rights.js';
import {drawTimes} from './times.js';
import {
  changedShown,
  closeEditor,
  create,
  drawValue,
  edit,
  show,
  showAgain,
  shown,
  summary,
  updateExpiry,
} from './value.js';

const isOpen = view => !$(`${view}-view`).hidden;

// ---- Header and notices.

function drawHeader() {
  const quiet = (Date.now() - home.heard) / 1000,
    now = summarise(),
    old = !now.leader || !!home.unavailable,
    readOnly = isReadOnly();
  if (!home.status) return;
  drawMark();
  if (old !== home.stale) {
    home.stale = old;
    if (!shown.edit) drawValue();
  }
  document.body.classList.toggle('outdated', quiet > 3);
  document.body.classList.toggle('unused', home.status.revision < 2); // nothing was ever written
  document.title = quiet > 3 ? 'No response – Pontoon' : old ? 'Unavailable – Pontoon' : 'Pontoon';
  setText(
    $('source'),
    quiet > 3
      ? `No response for ${duration(quiet)}`
      : `${old ? 'May be outdated, ' : 'Live '}from member ${memberName(home.id)}, ` +
          `revision ${number(home.status.revision)}${readOnly ? ', read only' : ''}`,
  );
  $('source').className = quiet > 3 || old ? 'trouble' : '';
  $('new-key').hidden = readOnly;
  drawNotice(now, quiet > 3);
}

const message = {text: '', until: 0};

home.say = (text, className = '') => {
  // for ten seconds
  Object.assign(message, {text, className, until: Date.now() + 10000});
  drawHeader();
};

home.onRefusal = error => home.say(`Rejected: ${error.message}.`, 'trouble');

function drawNotice(now, silent) {
  const isMessage = Date.now() < message.until,
    unavailable = home.unavailable && `Member ${memberName(home.id)} is unavailable: ${home.unavailable}. `;
  const text = isMessage
    ? message.text
    : silent
      ? silence()
      : !now.leader && !isOpen('cluster')
        ? `${verdict(now).join('. ')} `
        : unavailable;
  $('notice').hidden = !text;
  $('notice').className = isMessage ? message.className : 'trouble';
  if ($('notice').dataset.text === String(text)) return; // so that screen readers do not repeat it
  $('notice').dataset.text = text;
  $('notice').replaceChildren(...(silent || unavailable ? [text, ...consoles()] : [text]));
}

const silence = () =>
  `Member ${memberName(home.id)} is not responding. ` +
  'This page shows the last known data and keeps trying to reconnect. ';

function consoles() {
  // links to the consoles of the other members, those that are up first
  return otherMembers().flatMap(([id, url], i) => [
    i ? ' or ' : 'Try ',
    el('a', {href: `${url}/${location.hash}`}, `member ${memberName(id)}`),
  ]);
}

// ---- Tokens.

home.onToken = problem => {
  $('token-error').textContent = problem ? `This token does not work: ${problem}.` : '';
  $('locked').hidden = false;
  $('keys-view').hidden = $('cluster-view').hidden = true;
  document.body.classList.add('locked');
  $('token').focus();
  unfollow();
};

const isLocked = () => !$('locked').hidden;

// ---- Views, from the address: #keys, #keys/config/mail, #recent, #cluster.

function route() {
  if (isLocked()) return;
  const [view, ...rest] = location.hash.slice(1).split('/'),
    cluster = view === 'cluster',
    key = cluster ? shown.key : keyOfPath(rest.join('/'));
  $('cluster-view').hidden = !cluster;
  $('keys-view').hidden = cluster;
  $('to-keys').ariaCurrent = cluster ? null : 'page';
  $('to-cluster').ariaCurrent = cluster ? 'page' : null;
  document.body.classList.toggle('reading', !!key);
  document.body.classList.toggle('recent', view === 'recent'); // a narrow screen has no room for the keys next to it
  if (!cluster) $('to-keys').href = key ? location.hash : '#keys'; // returns to the same key
  if (key !== shown.key) show(key);
  if (cluster) {
    drawCluster();
    beat.wake();
  }
  redraw();
  updateRecent();
}

// ---- The keyboard.

function onKey(event) {
  const typing = /INPUT|TEXTAREA|SELECT/.test(event.target.tagName) && event.target.type !== 'radio';
  if (isLocked() || document.querySelector('dialog[open]')) return;
  if (event.key === 'Enter' && (event.ctrlKey || event.metaKey) && shown.edit) {
    event.preventDefault(); // otherwise the key would also answer a dialog that saving opens
    return $('editor').requestSubmit();
  }
  if (event.key === 'Escape' && shown.edit) return closeEditor();
  if (event.key === 'Escape') return event.target === $('search') ? clearSearch() : $('list').focus();
  if (event.key === 'ArrowDown' && event.target === document.body) return $('list').focus();
  if (typing || event.ctrlKey || event.metaKey || event.altKey) return;
  const keys = {
    '/': toSearch,
    e: () => isOpen('keys') && edit(),
    n: () => isOpen('keys') && create(),
    '?': () => openHelp().catch(home.onRefusal),
    1: () => $('to-keys').click(),
    2: () => $('to-cluster').click(),
  };
  if (!keys[event.key]) return;
  event.preventDefault();
  keys[event.key]();
}

function toSearch() {
  if (!isOpen('keys')) $('to-keys').click();
  setTimeout(() => $('search').focus());
}

function onSearch() {
  clearTimeout(onSearch.timer);
  onSearch.timer = setTimeout(() => search($('search').value).catch(home.onRefusal), 100);
}

function clearSearch() {
  $('search').value = '';
  $('search').blur();
  onSearch();
}

// ---- The update loop: once per second while the page is visible, more often while there is no leader.

const beat = {wake: () => {}, lost: 0};

async function run() {
  for (
    ;
    !isLocked();
    await Promise.race([
      pause(wait()),
      new Promise(done => {
        beat.wake = done;
      }),
    ])
  ) {
    if (document.hidden) await new Promise(done => document.addEventListener('visibilitychange', done, {once: true}));
    await step().catch(recover);
    drawHeader();
    drawTimes();
    if (isOpen('cluster')) drawCluster();
  }
}

async function recover(error) {
  if (!error.silent && !error.status) reportError(error);
  if (!home.status) return setText($('source'), `Retrying: ${error.message}`);
  if (error.silent) await leave('is not responding', '/v1/status');
}

async function leave(reason, probe) {
  const {id} = home;
  if (!(await switchMember(probe))) return;
  unfollow(); // the watch resumes on the new member, even if the old one keeps its connection open
  interruptLongRead();
  if (!shown.edit) drawValue(); // it contains the member's address
  if (home.id !== id) home.say(`Member ${memberName(id)} ${reason}. This page now uses member ${memberName(home.id)}.`);
}

async function step() {
  if (!home.status) await learnRights();
  if (home.unavailable) await leave('is unavailable', '/readyz');
  await observe(isOpen('cluster'));
  updateRecent(); // not awaited, because it may take a long time
  watchElection();
  await sample(isOpen('cluster'));
  if (Date.now() - (beat.learnt || 0) > 30000 || members().some(({id}) => !addresses.has(id))) {
    beat.learnt = Date.now();
    await learnClients();
  }
  pace(changesPerSecond(), home.status.revision);
  if (!beat.begun) {
    await begin();
    beat.begun = true;
  }
  follow();
  if (isOpen('keys')) await updateExpiry();
}

function wait() {
  // poll faster for ten seconds only: a cluster may have no majority for a long time
  if (home.status?.leader) beat.lost = 0;
  else beat.lost ||= Date.now();
  return beat.lost && Date.now() - beat.lost < 10000 ? 150 : 1000;
}

Object.assign(valuePane, {changedShown, showAgain, shown, summary});
$('list').onscroll = redraw;
$('list').onkeydown = onListKey;
$('search').oninput = onSearch;
$('search').onkeydown = event => {
  if (/ArrowDown|Enter/.test(event.key)) {
    event.preventDefault();
    $('list').focus();
  }
};
$('new-key').onclick = create;
$('to-recent').onclick = () => {
  if (shown.edit) closeEditor();
};
$('help-open').onclick = () => openHelp().catch(home.onRefusal);
$('token-form').onsubmit = event => {
  event.preventDefault();
  sessionStorage.setItem('token', $('token').value.trim());
  location.reload();
};
addEventListener('keydown', onKey);
addEventListener('hashchange', route);
addEventListener('resize', redraw);
document.addEventListener('visibilitychange', () => (document.hidden ? unfollow() : redraw()));
drawValue();
route();
run();
