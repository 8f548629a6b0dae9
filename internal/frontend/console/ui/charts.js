// Three charts of the last two minutes with the same time axis, which show how a change of the leader affects writes.

import {$, call, duration, el, home, number} from './lib.js';
import {memberName, summarise} from './members.js';

const samples = []; // {at, writes, p99, leader, term}
const kept = 120000; // how long samples are kept, in milliseconds
const before = {id: 0, revision: 0, at: 0, buckets: new Map()}; // the last sample, and the member that it is from

export async function sample(closely) {
  // closely: also measure how long writes take
  const now = summarise(),
    last = samples.at(-1);
  if (last && Date.now() - last.at < 900 && now.leader === last.leader) return;
  const {revision} = home.status,
    at = performance.now(),
    buckets = closely ? await durations() : new Map();
  const writes =
    before.at && revision >= before.revision ? ((revision - before.revision) / (at - before.at)) * 1000 : null;
  samples.push({
    at: Date.now(),
    writes,
    p99: before.id === home.id ? percentile(0.99, before.buckets, buckets) : null,
    leader: now.leader,
    term: now.term,
  });
  while (samples[0].at < Date.now() - kept) samples.shift();
  Object.assign(before, {id: home.id, revision, at, buckets});
}

export const changesPerSecond = () => samples.at(-1)?.writes || 0;

async function durations() {
  // histogram of writes through both APIs of this member: upper bound in seconds → count
  const text = await call('/metrics', {headers: {Accept: 'text/plain'}})
      .then(answer => answer.text())
      .catch(() => ''),
    buckets = new Map();
  // The bucket +Inf has no upper bound, and no request takes longer than the one before it: 60 s.
  for (const writes of [
    /^pontoon_http_request_duration_seconds_bucket\{method="PUT",route="\/(?:v1\/kv\/)?\{key\}",le="([\d.]+)"\} (\S+)/gm,
    /^grpc_server_handling_seconds_bucket\{grpc_method="(?:Put|Txn)",.*,le="([\d.]+)"\} (\S+)/gm,
  ])
    for (const [, bound, count] of text.matchAll(writes)) buckets.set(+bound, (buckets.get(+bound) || 0) + +count);
  return buckets;
}

function percentile(part, old, buckets) {
  // in milliseconds, interpolated within the bucket
  const fresh = [...buckets]
      .map(([bound, count]) => [bound, count - (old.get(bound) || 0)])
      .sort((a, b) => a[0] - b[0]),
    all = fresh.at(-1)?.[1];
  if (!(all > 0) || !old.size) return null;
  const i = fresh.findIndex(([, count]) => count >= all * part),
    [low, less] = fresh[i - 1] || [0, 0],
    [high, count] = fresh[i];
  return (low + ((high - low) * (all * part - less)) / (count - less)) * 1000;
}

export function drawStrips() {
  const last = samples.at(-1) || {},
    span = Math.max(30000, Date.now() - (samples[0]?.at || 0)),
    x = at => 100 - ((Date.now() - at) / span) * 100;
  const strip = (name, value, picture, where = '') =>
    el('div', {className: 'strip'}, el('p', {}, name, el('b', {}, value, el('small', {}, where))), picture);
  $('strips').replaceChildren(
    strip('Leader', last.leader ? `member ${memberName(last.leader)}` : 'none', tape(x)),
    strip('Writes per second', last.writes === null ? '–' : number(last.writes || 0), plot('writes', x)),
    strip(
      '99% of writes within',
      last.p99 ? `${last.p99.toFixed(1)} ms` : '–',
      plot('p99', x, ' ms'),
      ` at member ${memberName(home.id)}`,
    ),
    el('p', {className: 'axis'}, el('span', {}, `${duration(span / 1000)} ago`), el('span', {}, 'now')),
  );
}

function tape(x) {
  const parts = [];
  for (let i = 0; i < samples.length; i++) {
    const first = samples[i];
    while (samples[i + 1]?.leader === first.leader && (samples[i + 1].term === first.term || !first.leader)) i++;
    const part = el(
      'span',
      {className: first.leader ? '' : 'none'},
      el('span', {}, first.leader ? `member ${memberName(first.leader)}, term ${first.term}` : ''),
    );
    part.style.left = `${x(first.at)}%`;
    part.style.width = `${x(samples[i + 1]?.at || Date.now()) - x(first.at)}%`;
    parts.push(part);
  }
  return el('div', {className: 'tape'}, ...parts);
}

function plot(name, x, unit = '') {
  const svg = document.createElementNS('http://www.w3.org/2000/svg', 'svg'),
    path = document.createElementNS(svg.namespaceURI, 'path');
  const most = Math.max(1, ...samples.map(point => point[name] || 0));
  const step = (point, i) =>
    point[name] === null
      ? ''
      : `${i && samples[i - 1][name] !== null ? 'L' : 'M'}${x(point.at).toFixed(2)} ` +
        (98 - (point[name] / most) * 85).toFixed(1);
  svg.setAttribute('viewBox', '0 0 100 100');
  svg.setAttribute('preserveAspectRatio', 'none');
  path.setAttribute('d', samples.map(step).join(''));
  svg.append(path);
  const label = `max. ${most < 10 ? most.toFixed(1) : number(most)}${unit}`;
  return el('div', {className: 'plot'}, svg, el('small', {}, samples.some(point => point[name]) ? label : ''));
}
