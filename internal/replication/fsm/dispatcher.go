package fsm

import (
	"context"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/replication/consistency"
)

// subscribeAttempts is the number of times that Subscribe tries to start a watch that has missed no changes.
const subscribeAttempts = 10

// flushTimeout limits FlushWatches, because Dispatch pauses while the data is suspect.
const flushTimeout = 100 * time.Millisecond

// Dispatcher sends watchers the changes that the state machine has applied. It reads them from the history in
// the data, so the state machine never waits for it. Changes that do not fit into the history are handed to the hub
// instead (watch.Hub.Keep).
type Dispatcher struct {
	shared *Shared
	data   *replica.Replica
}

// NewDispatcher returns a dispatcher for the state machine that owns shared and data.
func NewDispatcher(shared *Shared, data *replica.Replica) Dispatcher {
	return Dispatcher{shared: shared, data: data}
}

// Dispatch delivers every change, in order, until ctx ends. Then it ends all watches.
func (d Dispatcher) Dispatch(ctx context.Context) {
	defer d.shared.Watches.Close()
	next := d.shared.Revision.At() + 1
	for {
		select {
		case <-d.shared.Changes:
		case <-ctx.Done():
			return
		}
		switch d.shared.Consistency() {
		case consistency.Consistent:
			next = d.FanOut(next)
		case consistency.Suspect: // there is another signal when it is resolved
		case consistency.Diverged:
			d.shared.Watches.Lost()
		}
	}
}

// FanOut is one step of Dispatch. It delivers the changes from revision next, and returns the revision to continue from.
func (d Dispatcher) FanOut(next uint64) uint64 {
	h := d.data.History()
	d.shared.Watches.PublishHistory(h, int64(next))
	return uint64(h.Revision()) + 1
}

// FlushWatches waits until the changes that were applied before the call are in the watchers' queues. It gives up after
// 100 ms, or when ctx is done.
func (d Dispatcher) FlushWatches(ctx context.Context) {
	ctx, done := context.WithTimeout(ctx, flushTimeout)
	defer done()
	cancel := d.shared.Watches.OnPublished(d.data.History().Revision(), done)
	defer cancel()
	d.shared.SignalChanges() // the state machine signals only if there are watchers
	<-ctx.Done()
}

// Subscribe starts a watch from this member's current state. The watcher receives all revisions after that of the
// returned history. With watch.EntriesFirst, Subscribe also returns a view of the data at that revision.
//
// Subscribe does not hold the data's lock, because the hub may be busy with a large revision. If the watcher misses
// changes as a result, Subscribe tries again. The last attempt may return a closed watcher, and the client starts over.
func (d Dispatcher) Subscribe(f watch.Filter, mode watch.Start) (*watch.Watcher, history.History, *kv.View, error) {
	if err := d.shared.Status.Load().CheckConsistent(); err != nil {
		return nil, history.History{}, nil, err
	}
	for attempt := 1; ; attempt++ {
		start, state := d.startingPoint(mode)
		watcher, err := d.shared.Watches.Add(f, start.Revision())
		if err != nil {
			return nil, start, nil, err
		}

		now := d.data.History()
		missedChanges := now.Compacted() > start.Revision() || watcher.IsDropped()
		if missedChanges && attempt < subscribeAttempts {
			watcher.Close()
			continue
		}
		if now.Revision() > start.Revision() {
			d.shared.SignalChanges() // the state machine has not seen this watcher
		}

		start = start.Visible(f.ShowHidden)
		if mode == watch.OnlyChanges {
			return watcher, start, nil, nil
		}
		view, _ := state.View(0) // the current revision always exists
		return watcher, start, view.Visible(f.ShowHidden), nil
	}
}

// startingPoint returns the current history and, with watch.EntriesFirst, a clone of the data at that revision.
func (d Dispatcher) startingPoint(mode watch.Start) (history.History, *kv.State) {
	if mode == watch.OnlyChanges {
		return d.data.History(), nil
	}
	state := d.data.Clone()
	return state.History(), state
}
