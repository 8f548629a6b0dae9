// A simulated cluster for tests of the page. It replaces fetch, and responds like the HTTP API of member 1 of three.
// window.scene = 'empty'|'token'|'reader'|'lost'|'small' selects the initial state.
// fake.kill(2) stops a member, or starts it again.
// fake.put(key, value) and fake.remove(key) change a key. fake.busy(1000) sets the number of writes per second.
// fake.calls lists the requests, and fake.watching() returns the number of open watches.

(() => {
  const scene = window.scene;
  const realFetch = window.fetch.bind(window);
  const calls = [];

  const tickMs = 100;
  const minuteMs = 60_000;
  const hourMs = 60 * minuteMs;
  const dayMs = 24 * hourMs;
  const historyAgeMs = 30 * hourMs;
  const leaseTTLSeconds = 30;
  const maxVersionsPerKey = 30;

  const sleep = ms => new Promise(resolve => setTimeout(resolve, ms));
  const randomBelow = limit => Math.floor(Math.random() * limit);
  const randomItem = list => list[randomBelow(list.length)];
  const timeAgo = ms => new Date(Date.now() - ms).toISOString();

  // ---- The store.

  const store = new Map(); // maps a key to its versions, newest first
  let sortedKeys = []; // the keys that exist
  let revision = 0;
  const actions = []; // the items of /v1/changes, one for each revision, oldest first
  const watchers = new Set(); // has {send, disconnect} for each open watch

  // positionOf returns the index at which a key is, or would be, in sortedKeys.
  function positionOf(key) {
    let low = 0;
    let high = sortedKeys.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (sortedKeys[middle] < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  // positionAfter returns the index in sortedKeys that follows all keys with a prefix.
  const positionAfter = prefix => positionOf(`${prefix}\uffff`);

  const exists = key => sortedKeys[positionOf(key)] === key;

  // currentEntry returns the entry of a key, or undefined if the key does not exist.
  function currentEntry(key) {
    const latest = store.get(key)?.[0];
    return latest?.deleted ? undefined : latest;
  }

  // put sets a key to a string or a Uint8Array, and returns the new entry.
  function put(key, value, ttlSeconds) {
    const previous = currentEntry(key);
    if (!exists(key)) sortedKeys.splice(positionOf(key), 0, key);
    revision++;
    const entry = {
      key,
      ...(value instanceof Uint8Array ? {value_b64: btoa(String.fromCharCode(...value))} : {value}),
      create_revision: previous ? previous.create_revision : revision,
      mod_revision: revision,
      version: previous ? previous.version + 1 : 1,
    };
    if (ttlSeconds) {
      entry.lease = `71${key.length}`;
      entry.expires = new Date(Date.now() + ttlSeconds * 1000).toISOString();
    }
    const versions = store.get(key) || [];
    store.set(key, [entry, ...versions].slice(0, maxVersionsPerKey));
    publish({type: 'put', entry});
    return entry;
  }

  // remove deletes a key, and returns the number of deleted keys.
  function remove(key) {
    if (!exists(key)) return 0;
    sortedKeys.splice(positionOf(key), 1);
    revision++;
    store.get(key).unshift({key, mod_revision: revision, deleted: true});
    publish({type: 'delete', entry: {key, mod_revision: revision}});
    return 1;
  }

  // publish records the event of the latest revision as an action, and sends it to the watchers.
  function publish(event) {
    const deleted = Number(event.type === 'delete');
    const time = new Date().toISOString();
    actions.push({
      first_revision: revision,
      last_revision: revision,
      time,
      last_time: time,
      undo: `change=${revision}`,
      by: 'shop',
      key: event.entry.key,
      written: 1 - deleted,
      deleted,
    });
    for (const watcher of watchers) watcher.send({revision, events: [event]});
  }

  // ---- The application, a shop that writes to the store.

  const activeSessionCount = 300;
  const hosts = ['web/10.0.0.4:8080', 'web/10.0.0.5:8080', 'web/10.0.0.6:8080', 'worker/10.0.0.9:7000'];
  let activeSessions = []; // the keys that get most of the writes
  let orderCount = 18211;
  let writesPerSecond = 25;

  // sessionKey and sessionValue return arbitrary data that is the same in each run.
  const sessionKey = n => `sessions/${(n * 42949 + 7919).toString(16).padStart(8, '0')}`;
  const sessionValue = n => `{"user":${(n * 7919) % 90000}}`;

  // seedSessions fills the empty store with sessions. It bypasses put, so they do not appear as actions.
  function seedSessions() {
    const count = scene === 'small' ? activeSessionCount : 100_000;
    sortedKeys = Array.from({length: count}, (_, i) => sessionKey(i));
    activeSessions = sortedKeys.slice(0, activeSessionCount);
    for (const [i, key] of sortedKeys.entries()) {
      revision++;
      store.set(key, [{key, value: sessionValue(i), create_revision: revision, mod_revision: revision, version: 1}]);
    }
  }

  // seed writes the initial keys.
  function seed() {
    seedSessions();
    const texts = {
      'config/checkout/currency': 'EUR',
      'config/checkout/timeout': '2.5s',
      'config/mail/from': 'orders@example.org',
      'config/mail/smtp': '{"host":"smtp.internal","port":587,"tls":true}',
      'config/search/url': 'http://search.internal:7700',
      'flags/dark-mode': 'on',
      'flags/new-basket': '25%',
      'jobs/invoices/last-run': '2026-05-04T02:00:11Z',
      release: 'v214',
      'notes/deploy': 'Ship on Tuesdays.\nAsk Ines before you touch the mail queue.\n<b>This is text, not HTML.</b>',
    };
    for (const [key, value] of Object.entries(texts)) put(key, value);
    for (const limit of [100, 250, 250]) {
      const flags = {one_click: limit > 100, vouchers: false, limit, countries: ['DE', 'FR', 'NL']};
      put('config/checkout/flags', JSON.stringify(flags));
    }
    put('config/checkout/flags', '{"one_click":true,"vouchers":true,"limit":250,"countries":["DE","FR","NL","PT"]}');
    const arbitraryBytes = Uint8Array.from({length: 212}, (_, i) => (i * 73 + 48) % 256);
    put('certs/internal.der', arbitraryBytes);
    put('stats/orders', String(orderCount));
    registerServices();
  }

  // registerServices writes a key with a lease for each host.
  function registerServices() {
    for (const host of hosts) {
      const load = Number((Math.random() * 0.6 + 0.2).toFixed(2));
      put(`services/${host}`, JSON.stringify({load}), leaseTTLSeconds);
    }
  }

  // writeForOneTick makes the application's writes of one tick.
  function writeForOneTick() {
    const averageWrites = (writesPerSecond * tickMs) / 1000;
    const sessionWrites = Math.round(averageWrites * (0.5 + Math.random()));
    for (let i = 0; i < sessionWrites; i++) put(randomItem(activeSessions), sessionValue(revision));
    if (Math.random() < 0.2) {
      orderCount++;
      put('stats/orders', String(orderCount));
    }
    if (Math.random() < 0.04) registerServices();
    if (Math.random() < 0.012) put('flags/new-basket', `${5 * randomBelow(20)}%`);
  }

  // ---- The cluster. Every member has its log; the leader's grows with each write.

  const members = [1, 2, 3].map(id => ({
    id,
    up: true,
    role: 'follower',
    term: 7,
    vote: 2,
    lastIndex: 918000,
    client_url: `http://10.0.0.${id}:9121`,
    peer_urls: [`http://10.0.0.${id}:9021`],
    startedOrStoppedMs: Date.now() - (id + 3) * dayMs,
    leaderSince: undefined, // when the member last won an election
  }));
  let leader = members[1];
  leader.role = 'leader';
  let isElecting = false;
  let loggedRevision = 0; // the latest revision in the leader's log
  let unreportedWrites = 0; // the writes since the last request for metrics
  let slowdown = 0; // makes writes slower after an election, and decreases with each request for metrics

  const memberWithID = id => members.find(member => member.id === id);
  const voters = () => members.filter(member => member.role !== 'learner');
  const runningVoters = () => voters().filter(member => member.up);
  const quorum = () => Math.floor(voters().length / 2) + 1;
  const hasQuorum = () => runningVoters().length >= quorum();
  const isAvailable = () => leader?.up && hasQuorum();

  // committedIndex returns the highest index that a quorum has.
  function committedIndex() {
    const indexes = voters().map(member => member.lastIndex);
    return indexes.sort((a, b) => b - a)[quorum() - 1];
  }

  // tick advances the simulation: it writes and replicates, or starts an election.
  function tick() {
    if (!isAvailable()) {
      if (!isElecting) elect();
      return;
    }
    if (scene !== 'empty') writeForOneTick();
    const newEntries = revision - loggedRevision;
    leader.lastIndex += newEntries;
    unreportedWrites += newEntries;
    loggedRevision = revision;
    for (const member of members) {
      if (member.up && member !== leader) replicateTo(member);
    }
  }

  // replicateTo brings a member's log closer to the leader's, and promotes a learner that has caught up.
  function replicateTo(member) {
    const lag = () => leader.lastIndex - member.lastIndex;
    const reachableIndex = Math.floor(member.lastIndex + 60 + lag() * 0.03);
    member.lastIndex = Math.min(leader.lastIndex - randomBelow(3), reachableIndex);
    if (member.role === 'learner' && lag() < 5) member.role = 'follower';
  }

  // elect holds elections until there is a leader or no quorum. Sometimes the first one has two candidates.
  async function elect() {
    isElecting = true;
    if (leader && !leader.up) leader = null;
    await sleep(250);
    let hasTwoCandidates = Math.random() < 0.3;
    while (hasQuorum() && !leader) {
      await campaign(hasTwoCandidates ? runningVoters().slice(0, 2) : [randomItem(runningVoters())]);
      hasTwoCandidates = false;
    }
    if (!leader) {
      for (const member of runningVoters()) member.role = 'candidate';
    }
    isElecting = false;
  }

  // campaign holds one election. The other voters vote for the first candidate, which wins if it has a quorum.
  async function campaign(candidates) {
    for (const candidate of candidates) {
      candidate.role = 'candidate';
      candidate.term++;
      candidate.vote = candidate.id;
    }
    await sleep(200);
    const favorite = candidates[0];
    for (const voter of runningVoters()) {
      if (candidates.includes(voter)) continue;
      voteFor(voter, favorite);
      await sleep(60);
    }
    for (const voter of runningVoters()) voter.role = 'follower';
    const votes = runningVoters().filter(voter => voter.vote === favorite.id).length;
    if (votes < quorum()) return;
    leader = favorite;
    leader.role = 'leader';
    leader.leaderSince = new Date().toISOString();
    slowdown = 8;
  }

  function voteFor(voter, candidate) {
    voter.term = candidate.term;
    voter.vote = candidate.id;
  }

  // kill stops a running member, or starts a stopped one.
  function kill(id) {
    const member = memberWithID(id);
    member.up = !member.up;
    member.role = 'follower';
    member.startedOrStoppedMs = Date.now();
    if (member.up && leader) voteFor(member, leader);
    if (!members[0].up) {
      for (const watcher of watchers) watcher.disconnect();
    }
  }

  // ---- The API.

  const jsonHeaders = () => ({'Content-Type': 'application/json', 'Kv-Revision': String(revision)});
  const json = (value, status = 200) => new Response(JSON.stringify(value), {status, headers: jsonHeaders()});
  const noContent = (headers = {}) => new Response(null, {status: 204, headers: {...jsonHeaders(), ...headers}});

  // refuse returns an error response. fields are added to its body.
  function refuse(status, code, detail, fields) {
    return json({status, code, detail, outcome: 'not_applied', ...fields}, status);
  }

  const membershipRole = member => (member.role === 'learner' ? 'learner' : 'voter');
  const oldestBackup = timeAgo(7 * dayMs);

  function serveStatus(id) {
    const member = memberWithID(id);
    return member.up ? json(statusOf(member)) : refuse(504, 'member_silent', 'the member is not responding');
  }

  function statusOf(member) {
    const committed = Math.min(member.lastIndex, committedIndex());
    const latestBackupAgeMs = 41 * minuteMs + Math.abs(member.id - 2) * hourMs;
    return {
      id: member.id,
      cluster_id: '5f0c9a1be2d74c36',
      role: member.role,
      leader: leader?.up ? leader.id : 0,
      leader_since: leader?.leaderSince,
      term: member.term,
      vote: member.vote,
      committed_index: committed,
      applied_index: committed,
      last_index: member.lastIndex,
      last_term: member.term,
      snapshot_index: member.lastIndex - 41007,
      revision,
      keys: sortedKeys.length,
      sizes: {state_bytes: 9.4e6 + sortedKeys.length, wal_bytes: 128e6, snapshot_bytes: 21e6},
      memory_bytes: 61e6 + member.id * 4e6,
      disk_free_bytes: 41e9 - member.id * 6e9,
      version: '0.3.0',
      uptime_seconds: (Date.now() - member.startedOrStoppedMs) / 1000,
      compact_revision: 0,
      history: {since: timeAgo(historyAgeMs), bytes: 4e6},
      backups: {
        dir: 's3://backups/pontoon',
        local: false,
        latest: {time: timeAgo(latestBackupAgeMs), keys: 1208 + member.id},
        oldest: member.id === 2 ? oldestBackup : timeAgo(2 * dayMs),
      },
      peers: peersOf(member),
    };
  }

  // peersOf returns what a member's status says about the other members.
  function peersOf(member) {
    const peers = members.filter(peer => peer !== member);
    return peers.map(peer => ({
      id: peer.id,
      role: membershipRole(peer),
      active: peer.up,
      match_index: member === leader && peer.up ? peer.lastIndex : undefined,
      last_contact: new Date(peer.up ? Date.now() : peer.startedOrStoppedMs).toISOString(),
    }));
  }

  // latencyBuckets maps a duration in seconds to the number of writes that took at most that long.
  const latencyBuckets = {0.0005: 0, 0.001: 0, 0.0025: 0, 0.005: 0, 0.01: 0, '+Inf': 0};

  // serveMetrics returns the histogram of write latencies. Most writes take 0.5 to 1 ms, and longer for a moment after
  // an election.
  function serveMetrics() {
    const shares = [
      0.3,
      0.85 - slowdown * 0.06,
      0.97 + Math.random() * 0.02 - slowdown * 0.08,
      0.995 - slowdown * 0.05,
      1,
      1,
    ];
    for (const [i, bound] of Object.keys(latencyBuckets).entries()) {
      latencyBuckets[bound] += unreportedWrites * 100 * shares[i];
    }
    unreportedWrites = 0;
    slowdown = Math.max(0, slowdown - 1);

    const metric = 'pontoon_http_request_duration_seconds_bucket';
    const buckets = Object.entries(latencyBuckets).sort();
    const lines = buckets.map(
      ([bound, count]) => `${metric}{method="PUT",route="/v1/kv/{key}",le="${bound}"} ${count}`,
    );
    return new Response(lines.join('\n'));
  }

  // serveList returns a page of keys. Its cursor is an index in sortedKeys.
  function serveList(query) {
    const prefix = query.get('prefix') || '';
    const startKey = query.get('start');
    const first = positionOf(startKey ?? prefix);
    const end = startKey === null ? positionAfter(prefix) : sortedKeys.length;
    const page = {revision, count: end - first, items: [], prefixes: [], next: undefined};
    if (query.get('count')) return json(page);

    const delimiter = query.get('delimiter');
    const limit = Number(query.get('limit')) || 1000;
    const omittedFields = query.get('keys') ? {value: undefined, value_b64: undefined} : {};
    let position = Math.max(first, Number(query.get('after')) || 0);
    while (position < end && page.items.length < limit) {
      const key = sortedKeys[position];
      const delimiterIndex = delimiter ? key.indexOf(delimiter, prefix.length) : -1;
      if (delimiterIndex >= 0) {
        const folder = key.slice(0, delimiterIndex + 1);
        page.prefixes.push(folder);
        position = positionAfter(folder);
      } else {
        page.items.push({...currentEntry(key), ...omittedFields});
        position++;
      }
    }
    if (position < end) page.next = String(position);
    return json(page);
  }

  // serveKey reads, writes or deletes one key.
  function serveKey(key, query, method, {headers, body}) {
    const entry = currentEntry(key);
    if (method === 'GET') {
      if (query.get('history')) return json({revision, compact_revision: 0, items: store.get(key) || []});
      return entry ? json(entry) : refuse(404, 'key_not_found', 'the key does not exist');
    }
    const failsIfMatch = headers['If-Match'] && headers['If-Match'] !== `"${entry?.mod_revision}"`;
    const failsIfNoneMatch = headers['If-None-Match'] && entry;
    if (failsIfMatch || failsIfNoneMatch) {
      const fields = {current_revision: entry?.mod_revision};
      return refuse(412, 'precondition_failed', 'the precondition does not hold', fields);
    }
    if (method === 'DELETE') return noContent({'Kv-Deleted': remove(key)});
    const ttlSeconds = query.get('lease') ? leaseTTLSeconds : parseInt(query.get('ttl'), 10);
    return json(put(key, body, ttlSeconds), entry ? 200 : 201);
  }

  // serveChanges returns one action for each of the latest revisions.
  function serveChanges(query) {
    const limit = Number(query.get('limit')) || 30;
    const selected = query.get('events') === 'delete' ? actions.filter(action => action.deleted) : actions;
    return json({revision, since: timeAgo(historyAgeMs), items: selected.slice(-limit).reverse()});
  }

  function serveWatch(query, signal) {
    return new Response(new ReadableStream({start: stream => startWatch(stream, query, signal)}), {
      headers: jsonHeaders(),
    });
  }

  // startWatch writes the changes since the requested revision to a stream, and then each new change.
  function startWatch(stream, query, signal) {
    const keys = query.getAll('key');
    const prefixes = query.getAll('prefix');
    const isWatched = key => keys.includes(key) || prefixes.some(prefix => key.startsWith(prefix));
    const watcher = {
      send(message) {
        if (!message.events.some(event => isWatched(event.entry.key))) return;
        stream.enqueue(new TextEncoder().encode(`${JSON.stringify(message)}\n`));
      },
      disconnect(reason = new TypeError('network error')) {
        watchers.delete(watcher);
        stream.error(reason); // does nothing if the stream has already ended
      },
    };
    for (const entry of versionsSince(Number(query.get('from')))) {
      watcher.send({revision: entry.mod_revision, events: [{type: entry.deleted ? 'delete' : 'put', entry}]});
    }
    watchers.add(watcher);
    signal?.addEventListener('abort', () => watcher.disconnect(signal.reason));
  }

  // versionsSince returns the versions of all keys from a revision on, oldest first.
  function versionsSince(firstRevision) {
    const versions = [...store.values()].flat().filter(entry => entry.mod_revision >= firstRevision);
    return versions.sort((a, b) => a.mod_revision - b.mod_revision);
  }

  function serveMembers() {
    const items = members.map(member => ({
      id: member.id,
      peer_urls: member.peer_urls,
      client_url: member.client_url,
      role: membershipRole(member),
      leader: member === leader,
    }));
    return json({members: items});
  }

  // serveClusterChange transfers the leadership, or adds or removes a member.
  function serveClusterChange(path, method, body) {
    if (path === '/v1/leader') transferLeadership(memberWithID(body.to));
    else if (method === 'POST') addLearner(body.peer_url);
    else removeMember(Number(path.split('/')[3]));
    return noContent();
  }

  function transferLeadership(successor) {
    leader.role = 'follower';
    successor.role = 'leader';
    leader = successor;
    for (const member of members) {
      if (!member.up) continue;
      member.term++;
      member.vote = successor.id;
    }
  }

  function addLearner(peerURL) {
    members.push({
      id: members.at(-1).id + 1,
      up: true,
      role: 'learner',
      term: leader.term,
      vote: 0,
      lastIndex: 0,
      client_url: peerURL.replace(':90', ':91'),
      peer_urls: [peerURL],
      startedOrStoppedMs: Date.now(),
      leaderSince: undefined,
    });
  }

  function removeMember(id) {
    const index = members.findIndex(member => member.id === id);
    members.splice(index, 1);
  }

  // specialGrants maps Authorization headers to their grants. Other tokens have access to all keys.
  const specialGrants = {
    'Bearer ptn_none': [],
    'Bearer ptn_flags': [
      {prefix: 'config/', access: 'read'},
      {prefix: 'flags/', access: 'write'},
    ],
  };

  function serveWhoami(authorization) {
    const isReader = scene === 'reader';
    const grants = specialGrants[authorization] || [{prefix: '', access: isReader ? 'read' : 'write'}];
    return json({name: 'console', grants, cluster: !isReader, tokens: false});
  }

  // serve returns the response to an API request. options are those of fetch.
  function serve(method, path, query, options) {
    const authorization = options.headers?.Authorization || '';
    if (scene === 'token' && !authorization.startsWith('Bearer ptn_')) {
      const detail = authorization ? 'the token is unknown, deleted or expired' : 'missing token';
      return refuse(401, 'unauthenticated', detail);
    }
    if (path === '/v1/whoami') return serveWhoami(authorization);
    if (path === '/v1/status') return serveStatus(Number(query.get('member')) || 1);
    if (path === '/metrics') return serveMetrics();
    if (path === '/v1/members' && method === 'GET') return serveMembers();
    if (path === '/v1/watch') return serveWatch(query, options.signal);
    if (!isAvailable() && query.get('consistency') !== 'stale') return refuse(503, 'no_leader', 'no leader is known');
    if (path === '/v1/changes') return serveChanges(query);
    if (path === '/v1/kv') return serveList(query);
    if (path.startsWith('/v1/kv/')) {
      return serveKey(query.get('key') ?? path.slice('/v1/kv/'.length), query, method, options);
    }
    return serveClusterChange(path, method, options.body && JSON.parse(options.body));
  }

  window.fetch = async (url, options = {}) => {
    const {pathname, search, searchParams} = new URL(url, location.href);
    const path = decodeURIComponent(pathname);
    if (!/^\/(v1|metrics)/.test(path)) return realFetch(url, options);
    const method = options.method || 'GET';
    calls.push(`${method} ${pathname}${search}`);
    await sleep(2 + Math.random() * 3);
    if (!members[0].up) throw new TypeError('Failed to fetch');
    return serve(method, path, searchParams, options);
  };

  if (scene !== 'empty') seed();
  loggedRevision = revision;
  setInterval(tick, tickMs);
  if (scene === 'lost') {
    setTimeout(kill, 500, 2);
    setTimeout(kill, 600, 3);
  }
  window.fake = {
    kill,
    put,
    remove,
    calls,
    watching: () => watchers.size,
    busy(rate) {
      writesPerSecond = rate;
    },
  };
})();
