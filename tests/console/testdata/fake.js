// A simulated cluster for tests of the page. It replaces fetch, and responds like the HTTP API of member 1 of three.
// window.scene = 'empty'|'token'|'reader'|'lost'|'small' selects the initial state.
// fake.kill(2) stops a member, or starts it again.
// fake.put(key, value) and fake.remove(key) change a key. fake.busy(1000) sets the number of writes per second.
// fake.calls lists the requests.

(() => {
  const scene = window.scene,
    realFetch = window.fetch.bind(window),
    calls = [];
  const sleep = ms => new Promise(done => setTimeout(done, ms));
  const pick = list => list[Math.floor(Math.random() * list.length)];

  // The store: key → its versions, newest first.
  const store = new Map();
  let sorted = [],
    sessions = [],
    revision = 0,
    orders = 18211,
    rate = 25;
  const watchers = new Set();
  const actions = []; // oldest first

  function place(key) {
    // where key is, or would be, in sorted
    let low = 0,
      high = sorted.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (sorted[middle] < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  function put(key, value, ttl) {
    const versions = store.get(key) || [],
      old = versions[0]?.deleted ? undefined : versions[0];
    if (!old && sorted[place(key)] !== key) sorted.splice(place(key), 0, key);
    const entry = {
      key,
      ...(value instanceof Uint8Array ? {value_b64: btoa(String.fromCharCode(...value))} : {value}),
      create_revision: old ? old.create_revision : revision + 1,
      mod_revision: ++revision,
      version: old ? old.version + 1 : 1,
    };
    if (ttl) Object.assign(entry, {lease: '71' + key.length, expires: new Date(Date.now() + ttl * 1000).toISOString()});
    store.set(key, [entry, ...versions].slice(0, 30));
    tell({type: 'put', entry});
    return entry;
  }

  function remove(key) {
    if (sorted[place(key)] !== key) return 0;
    sorted.splice(place(key), 1);
    const entry = {key, mod_revision: ++revision, deleted: true};
    store.get(key).unshift(entry);
    tell({type: 'delete', entry: {key, mod_revision: revision}});
    return 1;
  }

  function tell(event) {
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
    watchers.forEach(send => send({revision, events: [event]}));
  }

  const current = key => (store.get(key)?.[0]?.deleted ? undefined : store.get(key)?.[0]);

  function seed() {
    sorted = Array.from(
      {length: scene === 'small' ? 300 : 100000},
      (_, i) => 'sessions/' + (i * 42949 + 7919).toString(16).padStart(8, '0'),
    );
    sessions = sorted.slice(0, 300);
    for (const [i, key] of sorted.entries())
      store.set(key, [
        {key, value: `{"user":${(i * 7919) % 90000}}`, create_revision: ++revision, mod_revision: revision, version: 1},
      ]);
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
    for (const limit of [100, 250, 250])
      put(
        'config/checkout/flags',
        JSON.stringify({one_click: limit > 100, vouchers: false, limit, countries: ['DE', 'FR', 'NL']}),
      );
    put('config/checkout/flags', '{"one_click":true,"vouchers":true,"limit":250,"countries":["DE","FR","NL","PT"]}');
    put(
      'certs/internal.der',
      Uint8Array.from({length: 212}, (_, i) => (i * 73 + 48) % 256),
    );
    put('stats/orders', String(orders));
    heartbeat();
  }

  const hosts = ['web/10.0.0.4:8080', 'web/10.0.0.5:8080', 'web/10.0.0.6:8080', 'worker/10.0.0.9:7000'];
  const heartbeat = () =>
    hosts.forEach(host => put('services/' + host, JSON.stringify({load: +(Math.random() * 0.6 + 0.2).toFixed(2)}), 30));

  // The cluster. Every member has its log; the leader's grows with each write.
  const members = [1, 2, 3].map(id => ({
    id,
    up: true,
    role: 'follower',
    term: 7,
    vote: 2,
    last: 918000,
    client_url: `http://10.0.0.${id}:9121`,
    peer_urls: [`http://10.0.0.${id}:9021`],
    started: Date.now() - 86400e3 * (id + 3),
  }));
  let leader = members[1],
    electing = false,
    applied = 0,
    writes = 0,
    slow = 0;
  leader.role = 'leader';
  const voters = () => members.filter(m => m.role !== 'learner');
  const up = () => voters().filter(m => m.up);
  const quorum = () => Math.floor(voters().length / 2) + 1;
  const serving = () => leader?.up && up().length >= quorum();
  const committed = () =>
    voters()
      .map(m => m.last)
      .sort((a, b) => b - a)[quorum() - 1];

  function tick() {
    if (!serving()) {
      if (!electing) elect();
      return;
    }
    if (scene !== 'empty') work();
    leader.last += revision - applied;
    writes += revision - applied;
    applied = revision;
    for (const m of members.filter(m => m.up && m !== leader)) {
      m.last = Math.min(
        leader.last - Math.floor(Math.random() * 3),
        Math.floor(m.last + 60 + (leader.last - m.last) * 0.03),
      );
      if (m.role === 'learner' && leader.last - m.last < 5) m.role = 'follower';
    }
  }

  function work() {
    for (let i = Math.round((rate / 10) * (0.5 + Math.random())); i > 0; i--)
      put(pick(sessions), `{"user":${(revision * 7919) % 90000}}`);
    if (Math.random() < 0.2) put('stats/orders', String(++orders));
    if (Math.random() < 0.04) heartbeat();
    if (Math.random() < 0.012) put('flags/new-basket', 5 * Math.floor(Math.random() * 20) + '%');
  }

  async function elect() {
    electing = true;
    if (leader && !leader.up) leader = null;
    await sleep(250);
    for (let tie = Math.random() < 0.3; up().length >= quorum() && !leader; tie = false) {
      const running = tie ? up().slice(0, 2) : [pick(up())];
      for (const m of running) Object.assign(m, {role: 'candidate', term: m.term + 1, vote: m.id});
      await sleep(200);
      for (const m of up())
        if (!running.includes(m)) {
          Object.assign(m, {term: running[0].term, vote: running[0].id});
          await sleep(60);
        }
      for (const m of up()) m.role = 'follower';
      if (up().filter(m => m.vote === running[0].id).length < quorum()) continue;
      leader = running[0];
      Object.assign(leader, {role: 'leader', since: new Date().toISOString()});
      slow = 8;
    }
    if (!leader)
      up().forEach(m => {
        m.role = 'candidate';
      });
    electing = false;
  }

  function kill(id) {
    const member = members.find(m => m.id === id);
    Object.assign(member, {up: !member.up, role: 'follower', started: Date.now()});
    if (member.up && leader) Object.assign(member, {term: leader.term, vote: leader.id});
    if (!members[0].up) watchers.forEach(send => send(null));
  }

  // The API.
  const json = (value, status = 200, headers = {}) => new Response(JSON.stringify(value), {status, headers});
  const refuse = (status, code, detail, more) => json({status, code, detail, outcome: 'not_applied', ...more}, status);

  const minutesAgo = minutes => new Date(Date.now() - minutes * 60e3).toISOString();
  const oldestBackup = minutesAgo(7 * 24 * 60);

  function status(m) {
    const peers = members
      .filter(p => p !== m)
      .map(p => ({
        id: p.id,
        role: p.role === 'learner' ? 'learner' : 'voter',
        active: p.up,
        match_index: m === leader && p.up ? p.last : undefined,
        last_contact: new Date(p.up ? Date.now() : p.started).toISOString(),
      }));
    return {
      id: m.id,
      cluster_id: '5f0c9a1be2d74c36',
      role: m.role,
      leader: leader?.up ? leader.id : 0,
      leader_since: leader?.since,
      term: m.term,
      vote: m.vote,
      committed_index: Math.min(m.last, committed()),
      applied_index: Math.min(m.last, committed()),
      last_index: m.last,
      last_term: m.term,
      snapshot_index: m.last - 41007,
      revision,
      keys: sorted.length,
      sizes: {state_bytes: 9.4e6 + sorted.length, wal_bytes: 128e6, snapshot_bytes: 21e6},
      memory_bytes: 61e6 + m.id * 4e6,
      disk_free_bytes: 41e9 - m.id * 6e9,
      version: '0.3.0',
      uptime_seconds: (Date.now() - m.started) / 1000,
      compact_revision: 0,
      history: {since: minutesAgo(30 * 60), bytes: 4e6},
      backups: {
        dir: 's3://backups/pontoon',
        local: false,
        latest: {time: minutesAgo(41 + Math.abs(m.id - 2) * 60), keys: 1208 + m.id},
        oldest: m.id === 2 ? oldestBackup : minutesAgo(2 * 24 * 60),
      },
      peers,
    };
  }

  const buckets = {0.0005: 0, 0.001: 0, 0.0025: 0, 0.005: 0, 0.01: 0, '+Inf': 0};

  function metrics() {
    // most writes take 0.5 to 1 ms, and longer for a moment after an election
    const parts = [0.3, 0.85 - slow * 0.06, 0.97 + Math.random() * 0.02 - slow * 0.08, 0.995 - slow * 0.05, 1, 1];
    Object.keys(buckets).forEach((le, i) => {
      buckets[le] += writes * 100 * parts[i];
    });
    [writes, slow] = [0, Math.max(0, slow - 1)];
    return new Response(
      Object.entries(buckets)
        .sort()
        .map(
          ([le, count]) =>
            `pontoon_http_request_duration_seconds_bucket{method="PUT",route="/v1/kv/{key}",le="${le}"} ${count}`,
        )
        .join('\n'),
    );
  }

  function list(query) {
    const prefix = query.get('prefix') || '',
      from = query.get('start'),
      keys = query.get('keys'),
      delimiter = query.get('delimiter'),
      limit = +query.get('limit') || 1000;
    const first = place(from ?? prefix),
      end = from === null ? place(prefix + '\uffff') : sorted.length,
      items = [],
      prefixes = [];
    let at = Math.max(first, +query.get('after') || 0);
    for (; at < end && !query.get('count') && items.length < limit; at++) {
      const cut = delimiter ? sorted[at].indexOf(delimiter, prefix.length) + 1 : 0;
      if (cut) {
        prefixes.push(sorted[at].slice(0, cut));
        at = place(sorted[at].slice(0, cut) + '\uffff') - 1;
      } else items.push({...current(sorted[at]), ...(keys && {value: undefined, value_b64: undefined})});
    }
    return json({
      revision,
      count: end - first,
      items,
      prefixes,
      next: at < end && !query.get('count') ? String(at) : undefined,
    });
  }

  function key(name, query, method, headers, body) {
    const now = current(name),
      match = headers['If-Match'];
    if (method === 'GET' && query.get('history'))
      return json({revision, compact_revision: 0, items: store.get(name) || []});
    if (method === 'GET') return now ? json(now) : refuse(404, 'key_not_found', 'the key does not exist');
    if ((match && match !== `"${now?.mod_revision}"`) || (headers['If-None-Match'] && now))
      return refuse(412, 'precondition_failed', 'the precondition does not hold', {
        current_revision: now?.mod_revision,
      });
    if (method === 'DELETE') return new Response(null, {status: 204, headers: {'Kv-Deleted': remove(name)}});
    return json(put(name, body, query.get('lease') ? 30 : parseInt(query.get('ttl'))), now ? 200 : 201);
  }

  function changes(query) {
    // one action for each of the latest revisions
    const limit = +query.get('limit') || 30;
    const selected = query.get('events') === 'delete' ? actions.filter(action => action.deleted) : actions;
    return json({revision, since: minutesAgo(30 * 60), items: selected.slice(-limit).reverse()});
  }

  function watch(query, signal) {
    const terms = [
      ...query.getAll('key').map(key => other => other === key),
      ...query.getAll('prefix').map(prefix => other => other.startsWith(prefix)),
    ];
    return new Response(
      new ReadableStream({
        start(stream) {
          const write = message => stream.enqueue(new TextEncoder().encode(JSON.stringify(message) + '\n'));
          const send = message => {
            if (message && message.events.some(({entry}) => terms.some(term => term(entry.key)))) write(message);
            if (message) return;
            watchers.delete(send);
            stream.error(new TypeError('network error'));
          };
          const missed = [...store.values()]
            .flat()
            .filter(entry => entry.mod_revision >= +query.get('from'))
            .sort((a, b) => a.mod_revision - b.mod_revision);
          for (const entry of missed)
            send({revision: entry.mod_revision, events: [{type: entry.deleted ? 'delete' : 'put', entry}]});
          watchers.add(send);
          signal?.addEventListener('abort', () => {
            watchers.delete(send);
            try {
              stream.error(signal.reason);
            } catch {}
          });
        },
      }),
    );
  }

  function change(path, method, body) {
    const id = +path.split('/')[3];
    if (path === '/v1/leader') {
      const to = members.find(m => m.id === body.to);
      Object.assign(leader, {role: 'follower'});
      leader = Object.assign(to, {role: 'leader'});
      members.forEach(m => m.up && Object.assign(m, {term: m.term + 1, vote: to.id}));
    } else if (method === 'POST') {
      members.push({
        id: members.at(-1).id + 1,
        up: true,
        role: 'learner',
        term: leader.term,
        vote: 0,
        last: 0,
        client_url: body.peer_url.replace(':90', ':91'),
        peer_urls: [body.peer_url],
        started: Date.now(),
      });
    } else
      members.splice(
        members.findIndex(m => m.id === id),
        1,
      );
    return new Response(null, {status: 204});
  }

  const grants = {
    'Bearer ptn_none': [],
    'Bearer ptn_flags': [
      {prefix: 'config/', access: 'read'},
      {prefix: 'flags/', access: 'write'},
    ],
  };

  window.fetch = async (url, options = {}) => {
    const {pathname, search, searchParams: query} = new URL(url, location.href),
      path = decodeURIComponent(pathname);
    if (!/^\/(v1|metrics)/.test(path)) return realFetch(url, options);
    const method = options.method || 'GET',
      token = options.headers?.Authorization || '';
    calls.push(`${method} ${pathname}${search}`);
    await sleep(2 + Math.random() * 3);
    if (!members[0].up) throw new TypeError('Failed to fetch');
    if (scene === 'token' && !token.startsWith('Bearer ptn_'))
      return refuse(401, 'unauthenticated', token ? 'the token is unknown, deleted or expired' : 'missing token');
    if (path === '/v1/whoami')
      return json({
        name: 'console',
        grants: grants[token] || [{prefix: '', access: scene === 'reader' ? 'read' : 'write'}],
        cluster: scene !== 'reader',
        tokens: false,
      });
    if (path === '/v1/status') return askStatus(+query.get('member') || 1);
    if (path === '/metrics') return metrics();
    if (path === '/v1/members' && method === 'GET')
      return json({
        members: members.map(m => ({
          id: m.id,
          peer_urls: m.peer_urls,
          client_url: m.client_url,
          role: m.role === 'learner' ? 'learner' : 'voter',
          leader: m === leader,
        })),
      });
    if (path === '/v1/watch') return watch(query, options.signal);
    if (!serving() && query.get('consistency') !== 'stale') return refuse(503, 'no_leader', 'no leader is known');
    if (path === '/v1/changes') return changes(query);
    if (path === '/v1/kv') return list(query);
    if (path.startsWith('/v1/kv/')) return key(path.slice(7), query, method, options.headers, options.body);
    return change(path, method, options.body && JSON.parse(options.body));
  };

  function askStatus(id) {
    const member = members.find(m => m.id === id);
    return member.up ? json(status(member)) : refuse(504, 'member_silent', 'the member is not responding');
  }

  if (scene !== 'empty') seed();
  applied = revision;
  setInterval(tick, 100);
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
    busy: changes => {
      rate = changes;
    },
  };
})();
