package kv

import (
	"time"

	"pontoon/internal/data/codec"
)

// maxMemoryTTL is the longest TTL, in milliseconds, of a lease that the leader renews in memory.
const maxMemoryTTL = 10 * 60 * 1000

// responseTime is how long the response to an in-memory renewal may take, in milliseconds. The TTL starts afterward.
const responseTime = 100

// epochs records leader changes, each of which loses the renewals that were only in the old leader's memory. An epoch
// begins with the first clock advance of a raft term. Epochs are counted from 1, because terms restart in a restored
// cluster.
//
// Invariant: a renewal can be lost only when the epoch of the lease's last OpKeepAlive ends, and only if more than half
// of the TTL remains at that time. KeepAliveInMemory ensures this: it accepts a renewal only in that epoch, and only if
// more than half remains after all clock advances that the leader may have proposed. Any later clock advance of that
// leader contains the renewal.
//
// Giving such leases their full TTL from the end of that epoch therefore ensures that none expires early, because later
// leaders count only time after that point. The new deadlines all derive from one number, so a leader change takes
// constant time. However often the leader changes, a lease is extended at most once after its last renewal. A revised
// OpGrant counts as an OpKeepAlive here, but a put with a TTL does not.
type epochs struct {
	term    uint64 // of the last clock advance
	current uint32
	// ends holds the clock at the end of each earlier epoch, for as long as that epoch can still extend a lease.
	// Elements never change, so clones can share them.
	ends []int64
}

func (e *epochs) code(c *codec.Coder) {
	codec.Number(c, &e.term)
	codec.Number(c, &e.current)
	codec.List(c, &e.ends, func(end *int64) { codec.Number(c, end) })
}

// advance records the term of a clock advance. clock is the time before the advance.
func (e *epochs) advance(term uint64, clock int64) {
	if term != e.term {
		e.term = term
		e.current++
		e.ends = append(e.ends, clock)
	}
	for len(e.ends) > 0 && e.ends[0]+responseTime+maxMemoryTTL <= clock {
		e.ends = e.ends[1:]
	}
}

// extend moves the deadline of a lease whose last renewal may have been lost. Readers call it on their copy; the stored
// lease changes only when its old deadline is reached. A second call has no effect.
func (e *epochs) extend(l *lease) {
	age := int(e.current - l.epoch) // the number of leader changes since the last OpKeepAlive
	if l.epoch == 0 || age <= 0 || age > len(e.ends) {
		return
	}

	end := e.ends[len(e.ends)-age]
	running := l.deadline > 0
	if running && l.renewableInMemory(end) {
		more := max(0, end+responseTime+l.ttl-l.deadline)
		l.deadline += more
		l.expires += more
	}
}

// renewableInMemory reports whether the TTL is short enough, and more than half of it remains at the given time. The
// lease must be running.
func (l *lease) renewableInMemory(clock int64) bool {
	return l.ttl <= maxMemoryTTL && l.deadline-clock > l.ttl/2
}

// KeepAliveInMemory returns the result of an OpKeepAlive if it needs no log entry of its own. The leader must remember
// the renewal, and write it with its next clock advance (ClockAdvance.Renewed); see epochs for what happens if the
// leader fails first. term is the term of the last applied entry. Clock advances that are not applied here yet may move
// the clock by ahead plus MaxLag.
func (s *State) KeepAliveInMemory(c *Command, term uint64, ahead time.Duration) (r Result, ok bool) {
	if c.Op != OpKeepAlive || c.IdempotencyKey != nil {
		return Result{}, false
	}

	l, _ := s.leases.byID.Get(c.Lease)
	if l.deadline == 0 { // the lease has not started, so assume the earliest deadline that it can get
		l.deadline = s.clock + l.ttl
	}

	e := &s.leases.epochs
	latest := s.clock + ahead.Milliseconds() + MaxLag(l.deadline-s.clock)
	sameEpoch := l.epoch != 0 && l.epoch == e.current && term == e.term
	changesTTL := c.TTL != 0 && c.TTL.Milliseconds() != l.ttl
	if !sameEpoch || changesTTL || !l.renewableInMemory(latest) {
		return Result{}, false
	}
	if !s.Allowed(c) || s.hasStaleCredentials(c) {
		return Result{}, false
	}

	r = s.leaseResult(c.Lease)
	r.Lease.Deadline = 0
	r.Lease.Expires = c.Wall + l.ttl
	return r, true
}
