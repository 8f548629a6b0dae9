package client

import (
	"context"
	"errors"
	"io"
	"iter"
	"net/http"
	"strconv"
	"sync"
	"time"

	"pontoon/api"
)

const (
	// echoDelay is how long Follow waits for a write to arrive in its watch, before it asks whether it was in the range.
	echoDelay = 50 * time.Millisecond
	// minProgress is the shortest WatchOptions.Progress that a member accepts.
	minProgress = 100 * time.Millisecond
)

// Follow returns all keys of a range in order, first immediately and then after each change. While the cluster is
// unavailable, even at the start, it keeps trying. Changes that arrive during the loop body are returned together,
// and include all writes that the body has made with this client.
//
//	for config, err := range c.Follow(ctx, client.Range{Prefix: "config/"}) {
//
// Follow reads the range once, and again only if it has missed changes that are no longer available, or if another
// cluster responds. Each list is a copy that belongs to the caller; [Client.Watch] avoids this cost, and shows which
// keys have changed. Entries have no Expires, because renewing a lease is not a change. A loop can be left at any time;
// no goroutine remains.
func (c *Client) Follow(ctx context.Context, keys Range) iter.Seq2[api.List, error] {
	return func(yield func(api.List, error) bool) {
		var reader sync.WaitGroup
		defer reader.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		local := mirror{changed: make(chan struct{}, 1)}
		var failure error // set before the channel is closed
		reader.Go(func() {
			defer close(local.changed)
			failure = c.updateMirror(ctx, keys, &local)
		})

		before := c.written.Load() // the latest write before the loop body
		after := position{revision: before}
		for range local.changed {
			if after.revision > before {
				c.awaitWrites(ctx, keys, &local, after)
			}
			list, isNew := local.take()
			if isNew {
				after.cluster = list.ClusterID
			}
			before = c.written.Load()
			if isNew && ctx.Err() == nil && !yield(list, nil) {
				return
			}
			after.revision = c.written.Load()
		}
		yield(api.List{}, failure)
	}
}

// noteWrite records the revision in the response to a write, if it has one.
func (c *Client) noteWrite(h http.Header) {
	revision, err := strconv.ParseInt(h.Get("Kv-Revision"), 10, 64)
	for err == nil {
		known := c.written.Load()
		if known >= revision || c.written.CompareAndSwap(known, revision) {
			return
		}
	}
}

// awaitWrites waits until a mirror has all changes up to a write, or follows another cluster. A loop body that saw only
// some of its own writes would make the others again.
func (c *Client) awaitWrites(ctx context.Context, keys Range, m *mirror, written position) {
	if m.await(written, time.After(echoDelay)) {
		return
	}

	// Either the mirror's watch is slow, or the write was outside the range. A second watch finds out which. If that
	// fails, the mirror's watch reports any error that lasts.
	needed := m.position()
	o := WatchOptions{Initial: true, From: needed.revision + 1, ClusterID: needed.cluster, Progress: minProgress}
	for change, err := range c.Watch(ctx, keys, &o) {
		if err == nil && !change.Initial && len(change.Events) > 0 {
			needed.revision = change.Revision
		}
		if positionOf(&change).hasPassed(written) {
			break
		}
	}
	m.await(needed, nil)
}

// updateMirror keeps a mirror current until ctx ends or the cluster rejects a request, and returns that error.
//
// It starts with a list, because a member sends only a few long initial changes at a time. A fleet that starts would
// wait for these, and would compete with exports and undos.
func (c *Client) updateMirror(ctx context.Context, keys Range, m *mirror) error {
	o := WatchOptions{Initial: true} // with From, the watch sends all keys only after a gap
	written := c.written.Load()
	list, err := readPages(keys, &ListOptions{}, func(r request) error { return c.keepReadingPage(ctx, r) })
	switch {
	case err == nil:
		if written > list.Revision { // that write went to another cluster, and would hide the writes to this one
			c.written.CompareAndSwap(written, 0)
		}
		m.replace(position{list.ClusterID, list.Revision}, list.Items)
		o.From = list.Revision + 1
		o.ClusterID = list.ClusterID
	case !errors.Is(err, api.CodeRevisionCompacted): // a gap between two pages leaves the start to the watch
		return err
	}

	for change, err := range c.Watch(ctx, keys, &o) {
		if err != nil {
			return err
		}
		if !change.Initial {
			m.apply(change)
			continue
		}
		items := make([]api.Entry, len(change.Events))
		for i, e := range change.Events {
			items[i] = e.Entry
		}
		m.replace(positionOf(&change), items)
	}
	return nil // a watch ends only with an error
}

// keepReadingPage requests a page of a list until that succeeds or fails permanently, or ctx ends. The pause grows with
// each response that breaks off, because the member has to send the page again.
func (c *Client) keepReadingPage(ctx context.Context, page request) error {
	pause := minRetryDelay
	for {
		r := page
		r.readResponse = func(h http.Header, body io.Reader) error {
			r.final = true
			return page.readResponse(h, body)
		}
		err := c.send(ctx, &r)
		if ctx.Err() != nil || !IsTemporary(err) {
			return err
		}
		if r.final {
			c.reportRetry(err)
			sleep(ctx, pause)
			pause = min(2*pause, maxListDelay)
		}
	}
}
