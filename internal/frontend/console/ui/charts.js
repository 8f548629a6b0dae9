// Three charts of the last two minutes on a shared time axis. They show how a leader change affects writes.

import {$, currentMember, el, formatDuration, formatNumber, sendRequest} from './lib.js';
import {memberName, summarizeCluster} from './members.js';

const minSampleIntervalMs = 900; // slightly less than the usual time between two polls
const maxSampleAgeMs = 120000;
const minTimeSpanMs = 30000; // the shortest time axis

// A plot's coordinates are percentages of its size, and y increases downward.
const plotZeroY = 98;
const plotRangeY = 85; // the distance between zero and the maximum
const svgNamespace = 'http://www.w3.org/2000/svg';

// writeBucketPatterns match the histogram buckets for writes through the HTTP and gRPC APIs, and capture the upper
// bound and the count. They skip the +Inf bucket, because no request takes longer than the previous bound, 60 s.
const writeBucketPatterns = [
  /^pontoon_http_request_duration_seconds_bucket\{method="PUT",route="\/(?:v1\/kv\/)?\{key\}",le="([\d.]+)"\} (\S+)/gm,
  /^grpc_server_handling_seconds_bucket\{grpc_method="(?:Put|Txn)",.*,le="([\d.]+)"\} (\S+)/gm,
];

// samples are the points of the charts, oldest first. Each has these fields:
//   - time is when the sample was taken, according to Date.now.
//   - writesPerSecond is the write rate since the previous sample, or null if it is unknown.
//   - p99Ms is the 99th percentile of the latency of those writes, or null if it is unknown.
//   - leader is the leader's ID, or zero if there was no leader.
//   - term is the term at that time.
const samples = [];

// baseline holds the counters at the latest sample. The next sample is computed from their increase.
const baseline = {
  memberID: 0, // the member that reported the counters
  revision: 0,
  monotonicMs: 0, // the time according to performance.now, or zero before the first sample
  histogram: new Map(), // the result of readWriteHistogram, or empty if the latency was not measured
};

// takeSample adds a point to the charts, unless the latest one is recent and the leader is the same. If includeLatency
// is true, it also measures how long writes take, which costs a request.
export async function takeSample(includeLatency) {
  const {leader, term} = summarizeCluster();
  const latest = samples.at(-1);
  const isRecent = latest && Date.now() - latest.time < minSampleIntervalMs;
  if (isRecent && leader === latest.leader) return;

  const {revision} = currentMember.status;
  const monotonicMs = performance.now();
  const histogram = includeLatency ? await readWriteHistogram() : new Map();
  samples.push({
    time: Date.now(),
    writesPerSecond: writeRate(revision, monotonicMs),
    p99Ms: baseline.memberID === currentMember.id ? percentileMs(0.99, baseline.histogram, histogram) : null,
    leader,
    term,
  });
  while (samples[0].time < Date.now() - maxSampleAgeMs) samples.shift();

  baseline.memberID = currentMember.id;
  baseline.revision = revision;
  baseline.monotonicMs = monotonicMs;
  baseline.histogram = histogram;
}

// writeRate returns the number of writes per second since the baseline, or null if it is unknown.
function writeRate(revision, monotonicMs) {
  const isComparable = baseline.monotonicMs && revision >= baseline.revision;
  if (!isComparable) return null;
  return ((revision - baseline.revision) / (monotonicMs - baseline.monotonicMs)) * 1000;
}

// latestWriteRate returns the latest write rate, or zero if it is unknown.
export const latestWriteRate = () => samples.at(-1)?.writesPerSecond || 0;

// readWriteHistogram returns the latency of writes through both APIs of this member, as a map from an upper bound in
// seconds to the number of writes that took at most that long. The map is empty if the request fails.
async function readWriteHistogram() {
  const metrics = await sendRequest('/metrics', {headers: {Accept: 'text/plain, application/problem+json'}})
    .then(response => response.text())
    .catch(() => '');
  const histogram = new Map();
  for (const pattern of writeBucketPatterns) {
    for (const [, boundText, countText] of metrics.matchAll(pattern)) {
      const bound = Number(boundText);
      histogram.set(bound, (histogram.get(bound) || 0) + Number(countText));
    }
  }
  return histogram;
}

// percentileMs returns the latency that the given fraction of the writes between two histograms did not exceed. It
// interpolates within the bucket. It returns null if there were no writes, or if a histogram is empty.
function percentileMs(fraction, earlier, later) {
  const buckets = [...later]
    .map(([bound, count]) => ({bound, count: count - (earlier.get(bound) || 0)}))
    .sort((a, b) => a.bound - b.bound);
  const total = buckets.at(-1)?.count;
  const hasWrites = total > 0;
  if (!hasWrites || !earlier.size) return null;

  const rank = total * fraction;
  const i = buckets.findIndex(bucket => bucket.count >= rank);
  const lower = buckets[i - 1] || {bound: 0, count: 0};
  const upper = buckets[i];
  const offsetSeconds = ((upper.bound - lower.bound) * (rank - lower.count)) / (upper.count - lower.count);
  return (lower.bound + offsetSeconds) * 1000;
}

// drawCharts draws the three charts and their time axis.
export function drawCharts() {
  const latest = samples.at(-1) || {};
  const leader = latest.leader ? `member ${memberName(latest.leader)}` : 'none';
  const rate = latest.writesPerSecond === null ? '–' : formatNumber(latest.writesPerSecond || 0);
  const latency = latest.p99Ms ? `${latest.p99Ms.toFixed(1)} ms` : '–';

  const spanMs = Math.max(minTimeSpanMs, Date.now() - (samples[0]?.time || 0));
  const xOf = time => 100 - ((Date.now() - time) / spanMs) * 100; // in percent of the width
  $('strips').replaceChildren(
    chart('Leader', leader, leaderTimeline(xOf)),
    chart('Writes per second', rate, plot('writesPerSecond', xOf)),
    chart('99% of writes within', latency, plot('p99Ms', xOf, ' ms'), ` at member ${memberName(currentMember.id)}`),
    el('p', {className: 'axis'}, el('span', {}, `${formatDuration(spanMs / 1000)} ago`), el('span', {}, 'now')),
  );
}

// chart returns a picture with its title and its current value. The note follows the value.
function chart(title, value, picture, note = '') {
  const caption = el('p', {}, title, el('b', {}, value, el('small', {}, note)));
  return el('div', {className: 'strip'}, caption, picture);
}

// leaderTimeline returns a bar with a segment for each leader's term, and for each period without a leader.
function leaderTimeline(xOf) {
  const starts = samples.filter((point, i) => i === 0 || !isSamePeriod(samples[i - 1], point));
  const segments = starts.map(({time, leader, term}, i) => {
    const endTime = starts[i + 1]?.time || Date.now();
    const label = leader ? `member ${memberName(leader)}, term ${term}` : '';
    const segment = el('span', {className: leader ? '' : 'none'}, el('span', {}, label));
    segment.style.left = `${xOf(time)}%`;
    segment.style.width = `${xOf(endTime) - xOf(time)}%`;
    return segment;
  });
  return el('div', {className: 'tape'}, ...segments);
}

// isSamePeriod reports whether two samples have the same leader in the same term, or both have no leader.
function isSamePeriod(a, b) {
  if (a.leader !== b.leader) return false;
  return !a.leader || a.term === b.term;
}

// plot returns a line chart of one field of the samples, labeled with its maximum.
function plot(field, xOf, unit = '') {
  const maximum = Math.max(1, ...samples.map(point => point[field] || 0));
  const svg = document.createElementNS(svgNamespace, 'svg');
  const path = document.createElementNS(svgNamespace, 'path');
  svg.setAttribute('viewBox', '0 0 100 100');
  svg.setAttribute('preserveAspectRatio', 'none');
  path.setAttribute('d', pathData(field, xOf, maximum));
  svg.append(path);

  const maximumText = maximum < 10 ? maximum.toFixed(1) : formatNumber(maximum);
  const label = samples.some(point => point[field]) ? `max. ${maximumText}${unit}` : '';
  return el('div', {className: 'plot'}, svg, el('small', {}, label));
}

// pathData returns the SVG commands that draw one field of the samples. Unknown values leave gaps in the line.
function pathData(field, xOf, maximum) {
  const commands = samples.map((point, i) => {
    if (point[field] === null) return '';
    const continuesLine = i > 0 && samples[i - 1][field] !== null;
    const y = plotZeroY - (point[field] / maximum) * plotRangeY;
    return `${continuesLine ? 'L' : 'M'}${xOf(point.time).toFixed(2)} ${y.toFixed(1)}`;
  });
  return commands.join('');
}
