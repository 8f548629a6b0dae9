package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/client"
)

// goClient measures each store with its own Go client, whose CPU time counts as that of a command. Pontoon's client is
// that of this source tree, whichever builds are compared.
func goClient(b *bench, scale int) {
	n := 5000 * scale
	b.each(func(s *store) { s.fill("app/", n) })
	ours := map[*store]*client.Client{}
	for _, s := range b.stores[1:] {
		ours[s] = must(client.New(client.Options{Endpoints: []string{s.url(httpPort)}}))
	}
	all := client.Range{Prefix: "app/"}

	b.read("Go client: list N keys", n, asCommand(either(
		func(s *store) { expect("keys", len(s.list(all.Prefix).Kvs), n) },
		func(s *store) { expect("keys", len(must(ours[s].List(s.ctx, all, nil)).Items), n) })))
	b.read("Go client: watch that replays N changes", n, asCommand(either(
		func(s *store) {
			ctx, cancel := context.WithCancel(s.ctx)
			defer cancel()
			receive(s.Watch(ctx, all.Prefix, clientv3.WithPrefix(), clientv3.WithRev(2)), n)
		},
		func(s *store) { expect("events", replay(s.ctx, ours[s], all, n), n) })))

	requests := 500 * scale
	concurrently := func(etcd, pontoon func(s *store, key string)) func(*store) {
		return asCommand(either(
			func(s *store) { parallel(requests, clients, func(i int) { etcd(s, key(all.Prefix, i)) }) },
			func(s *store) { parallel(requests, clients, func(i int) { pontoon(s, key(all.Prefix, i)) }) }))
	}
	b.read("Go client: N gets", requests, concurrently(
		func(s *store, key string) { expect("bytes", len(must(s.Get(s.ctx, key)).Kvs[0].Value), valueSize) },
		func(s *store, key string) { expect("bytes", len(must(ours[s].Get(s.ctx, key, nil)).Value), valueSize) }))
	b.write("Go client: N puts", requests, nil, concurrently(
		func(s *store, key string) { must(s.Put(s.ctx, key, value(valueSize))) },
		func(s *store, key string) { must(ours[s].Put(s.ctx, key, []byte(value(valueSize)), nil)) }))
}

// replay reads a watch from the first revision until it has n events, and returns their number.
func replay(ctx context.Context, c *client.Client, keys client.Range, n int) (events int) {
	for change, err := range c.Watch(ctx, keys, &client.WatchOptions{From: 2}) {
		events += len(must(change, err).Events)
		if events >= n {
			break
		}
	}
	return events
}
