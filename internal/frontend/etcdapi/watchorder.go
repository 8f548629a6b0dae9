package etcdapi

import (
	"cmp"
	"slices"

	"pontoon/internal/base/wait"
)

// A stream sends in rounds. A round has all messages that were in the queues of its watches when it began, sorted by
// the revisions in their headers, and then one step of each replay. Later messages have higher revisions, and wait for
// the next round.
//
// As in etcd, each revision normally gets a message of its own. Programs rely on this: many handle only the first event
// of a message, or expect a setting to arrive before the flag that announces it. But if too many messages are waiting,
// the stream has fallen behind, and could not catch up one revision at a time. It then waits for one of the watchSlots,
// and for that round, consecutive revisions of each watch share a message.

const (
	maxWatchLag  = 128 // waiting messages of one watch above which its stream has fallen behind; etcd's limit for a stream
	maxStreamLag = 512 // the same for all watches of a stream
	maxMerged    = 64  // revisions in a message from a queue

	// leaseEndsPerMessage is how many ends of leases count as one waiting message. etcd revokes leases one by one,
	// whereas one step of the lease clock ends hundreds, which says nothing about how fast the client reads.
	leaseEndsPerMessage = 16
)

// turn lets a watch send one message. It has the ID and not the watch, so that a canceled watch can be freed.
type turn struct {
	id    int64
	until int64 // the last revision to take from the queue
}

// noEvents is the revision for a turn that takes nothing from the queue. The turn continues a replay, or it updates the
// watch's position and handles the end of its watcher.
const noEvents = 0

// sendReady sends one round. Requests are handled between its turns.
func (ws *watchStream) sendReady() {
	var slot *heldSlot
	ws.mu.Lock()
	if hasFallenBehind(ws.peekReady(), ws.settled()) {
		ws.mu.Unlock()
		slot = ws.service.watchSlots.acquire(ws.ctx)
		defer slot.release()
		ws.mu.Lock()
	}
	ws.planRound() // after the wait, so that the round includes the events that have arrived during it
	for ws.takeTurn() {
		ws.mu.Unlock()
		slot.extend()
		ws.mu.Lock()
	}
	ws.mu.Unlock()
}

// catchUp sends all queued events, and completes short replays. The caller holds the stream's lock.
func (ws *watchStream) catchUp() {
	for range 3 { // the current round, then a new watch's history, and then its queue
		ws.planRound()
		for ws.takeTurn() {
		}
	}
}

// takeTurn lets the next watch of the round send, and reports whether the round has more turns.
func (ws *watchStream) takeTurn() (more bool) {
	if len(ws.mu.turns) > 0 {
		next := ws.mu.turns[0]
		ws.mu.turns = ws.mu.turns[1:]
		if w := ws.mu.watches[next.id]; w != nil {
			ws.sendNext(w, next.until)
		}
	}
	if len(ws.mu.turns) == 0 || ws.ctx.Err() != nil {
		ws.mu.turns = nil // so that the memory can be freed
	}
	return ws.mu.turns != nil
}

// planRound begins a new round, unless one is in progress.
func (ws *watchStream) planRound() {
	if len(ws.mu.turns) > 0 {
		return
	}
	newest := ws.settled() // must be read first: every watch with a message up to newest is then ready
	watches := ws.takeReady()
	perMessage := 1
	if hasFallenBehind(watches, newest) {
		perMessage = maxMerged
	}

	var turns, replays []turn
	for _, w := range watches {
		if !w.cursor.Following() {
			replays = append(replays, turn{w.id, noEvents})
			continue
		}
		before := len(turns)
		w.cursor.Batches(newest, perMessage, func(last int64) { turns = append(turns, turn{w.id, last}) })
		if len(turns) == before {
			turns = append(turns, turn{w.id, noEvents})
		}
	}
	slices.SortStableFunc(turns, func(a, b turn) int { return cmp.Compare(a.until, b.until) })
	ws.mu.turns = append(turns, replays...)
}

// settled returns the revision up to which all messages are in the queues of the watches.
func (ws *watchStream) settled() int64 {
	if ws.mu.hub == nil {
		return 0
	}
	return ws.mu.hub.Settled()
}

// hasFallenBehind reports whether too many messages up to a revision are waiting for the watches of a stream.
func hasFallenBehind(watches []*oneWatch, until int64) bool {
	total := 0 // in ends of leases
	for _, w := range watches {
		if !w.cursor.Following() {
			continue
		}
		leaseEnds, others := w.cursor.Waiting(until)
		lag := leaseEnds + others*leaseEndsPerMessage
		total += lag
		if lag > maxWatchLag*leaseEndsPerMessage || total > maxStreamLag*leaseEndsPerMessage {
			return true
		}
	}
	return false
}

// setReady adds a watch to the next round.
func (ws *watchStream) setReady(w *oneWatch) {
	ws.ready.Lock()
	defer ws.ready.Unlock()
	if w.ready {
		return
	}
	w.ready = true
	w.position = len(ws.ready.watches)
	ws.ready.watches = append(ws.ready.watches, w)
	wait.Signal(ws.wake)
}

// clearReady undoes setReady.
func (ws *watchStream) clearReady(w *oneWatch) {
	ws.ready.Lock()
	defer ws.ready.Unlock()
	if !w.ready {
		return
	}
	list := ws.ready.watches
	last := len(list) - 1
	list[last].position = w.position
	list[w.position] = list[last]
	ws.ready.watches = slices.Delete(list, last, last+1)
}

// peekReady returns all watches that are ready.
func (ws *watchStream) peekReady() []*oneWatch {
	ws.ready.Lock()
	defer ws.ready.Unlock()
	return slices.Clone(ws.ready.watches)
}

// takeReady removes and returns all watches that are ready.
func (ws *watchStream) takeReady() []*oneWatch {
	ws.ready.Lock()
	defer ws.ready.Unlock()
	watches := ws.ready.watches
	ws.ready.watches = nil
	for _, w := range watches {
		w.ready = false
	}
	return watches
}
