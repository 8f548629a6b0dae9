package main

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/client"
)

const (
	fleetSize    = 100
	fleetChanges = 100
)

// A follower keeps a copy of a prefix, on a connection of its own, until ctx ends. At the start and after each change,
// it reads all values, and calls seen with their total size.
type follower func(ctx context.Context, prefix string, seen func(bytes int))

// followers measures what changes cost while many programs follow a prefix, each with its store's own Go client. The
// CPU time of the clients counts as that of a command.
func followers(b *bench, scale int) {
	n := 200 * scale
	b.each(func(s *store) { s.fill("app/", n) })
	b.alternate("Go client: 100 changes for 100 followers of N keys (etcd: a watch updates a map)", n, func(s *store) sample {
		if s.isEtcd {
			return fleet(s, s.followInMap, "app/", n)
		}
		return fleet(s, s.follow, "app/", n)
	})
}

// fleet starts the followers of n keys, and then measures changes. Each change waits until all followers have seen the
// previous one, so that none can combine them.
func fleet(s *store, follow follower, prefix string, n int) sample {
	var running, waiting sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	waiting.Add(fleetSize)
	for range fleetSize {
		running.Go(func() {
			follow(ctx, prefix, func(bytes int) {
				expect("bytes", bytes, n*valueSize)
				waiting.Done()
			})
			check(s.ctx.Err())
		})
	}
	waiting.Wait()
	time.Sleep(time.Second) // the watches start after the lists

	m := startMeter(s)
	asCommand(func(s *store) {
		for i := range fleetChanges {
			waiting.Add(fleetSize)
			must(s.Put(ctx, key(prefix, i), value(valueSize)))
			waiting.Wait()
		}
	})(s)
	wall := m.elapsed()
	time.Sleep(settle)
	return m.stop(wall)
}

// follow is the follower for Pontoon.
func (s *store) follow(ctx context.Context, prefix string, seen func(bytes int)) {
	c := must(client.New(client.Options{Endpoints: []string{s.url(httpPort)}}))
	for list, err := range c.Follow(ctx, client.Range{Prefix: prefix}) {
		if ctx.Err() != nil {
			return
		}
		check(err)
		bytes := 0
		for i := range list.Items {
			bytes += len(list.Items[i].Value)
		}
		seen(bytes)
	}
}

// followInMap is the follower for etcd.
func (s *store) followInMap(ctx context.Context, prefix string, seen func(bytes int)) {
	c := s.connect("", "")
	defer c.Close()
	values := map[string][]byte{}
	read := func() {
		bytes := 0
		for _, value := range values {
			bytes += len(value)
		}
		seen(bytes)
	}

	list := must(c.Get(ctx, prefix, clientv3.WithPrefix()))
	for _, e := range list.Kvs {
		values[string(e.Key)] = e.Value
	}
	read()
	for response := range c.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(list.Header.Revision+1)) {
		if ctx.Err() != nil {
			return
		}
		check(response.Err())
		for _, e := range response.Events {
			values[string(e.Kv.Key)] = e.Kv.Value
		}
		read()
	}
}
