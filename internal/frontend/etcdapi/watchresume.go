package etcdapi

import (
	"context"
	"errors"
	"hash/maphash"
	"sync"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// An unavailable member ends the streams of etcd's Go client, so that they move to another member. etcd keeps them open,
// so ending a stream must not cost the client a watch. The client resumes after the last revision that it was sent, and
// gives up if that revision is compacted:
//
//   - If it is compacted already, the stream stays open. A progress notification would avoid that, but would reach a
//     program that does not expect one.
//   - If the other members compact it while this one is cut off, a client without other endpoints can still resume here.
//     A compaction only hides the history, and the client gets the events that its open watch would have got.

// sendAway reports whether the stream must end, now that unavailableForWatch has returned why.
func (ws *watchStream) sendAway(why error) bool {
	c := callOf(ws.ctx)
	if c.json || c.requiresLeader || errors.Is(why, errs.Diverged) {
		return true
	}
	ctx, cancel := context.WithTimeout(ws.ctx, time.Second)
	defer cancel()
	o := frontend.ReadOptions{Consistency: frontend.Stale, ShowHidden: true} // for ForEtcd
	h, err := ws.core.node.History(ctx, o)
	if err != nil {
		return true // this member cannot serve the watches either
	}

	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, w := range ws.mu.watches {
		if w.resumeAt <= h.ForEtcd().Compacted() {
			return false
		}
	}
	for _, w := range ws.mu.watches {
		ws.service.sentAway.add(ws.identify(w), ws.core.node)
	}
	return true
}

// identify returns a hash of what a watch has in common with the watch that resumes it.
func (ws *watchStream) identify(w *oneWatch) uint64 {
	type identity struct {
		principal string
		span      record.Span
		resumeAt  int64
	}
	return maphash.Comparable(sentAwaySeed, identity{ws.c.Token.Principal, w.filter.Spans[0], w.resumeAt})
}

var sentAwaySeed = maphash.MakeSeed()

const (
	maxSentAway = 200_000 // more than the watches that a member accepts at once
	sentAwayFor = time.Minute
)

// sentAway remembers the watches that this member has ended, until it has been available again for sentAwayFor.
type sentAway struct {
	mu struct {
		sync.Mutex
		watches map[uint64]bool // by watchStream.identify; nil unless an outage is recent
	}
}

func (s *sentAway) add(watch uint64, node Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.watches == nil {
		s.mu.watches = map[uint64]bool{}
		const wasAvailable = false // the member has just ended a watch
		s.forgetLater(node, wasAvailable)
	}
	if len(s.mu.watches) < maxSentAway {
		s.mu.watches[watch] = true
	}
}

func (s *sentAway) has(watch uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.watches[watch]
}

// forgetLater forgets all watches if the member is available at two checks in a row.
func (s *sentAway) forgetLater(node Node, wasAvailable bool) {
	time.AfterFunc(sentAwayFor, func() {
		_, why := node.Unavailable()
		isAvailable := why == nil
		if !isAvailable || !wasAvailable {
			s.forgetLater(node, isAvailable)
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.watches = nil
	})
}
