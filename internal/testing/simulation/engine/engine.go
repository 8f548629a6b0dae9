// Package engine provides the parts of a deterministic simulation that do not depend on raft: virtual time, random
// numbers, a network and a disk that fail, and a trace. Package simulation uses them.
//
//   - [Queue] is virtual time; its events run one after the other.
//   - [Rand] is the source of all random numbers of a run, and follows from its seed.
//   - [Net] decides when each message arrives, if at all.
//   - [Log] is a file of records, and what remains of it after a crash.
//   - [Trace] hashes all events, so that two runs can be compared, and keeps the last ones.
//   - [Cover] counts the situations that occurred.
//
// An example:
//
//	var q engine.Queue
//	r := engine.NewRand(seed)
//	net := engine.NewNet(r.Fork())
//	for _, at := range net.Route(q.Now(), 1, 2).Arrivals {
//		q.At(at, func() { receive(message) })
//	}
//	for q.Now() < time.Minute && q.Step() {
//	}
//
// Nothing here is safe for concurrent use, because a simulation has only one goroutine. Random numbers must be drawn in
// an order that depends only on the seed, so never while ranging over a map.
package engine

import (
	"container/heap"
	"math/rand/v2"
	"time"
)

// Rand is a stream of random numbers.
type Rand struct{ *rand.Rand }

// NewRand returns the stream for a seed.
func NewRand(seed uint64) *Rand { return &Rand{rand.New(rand.NewPCG(seed, 0x706f6e746f6f6e))} }

// Fork returns an independent stream. If each part of a simulation has its own, a part that draws more numbers does not
// affect the others.
func (r *Rand) Fork() *Rand { return NewRand(r.Uint64()) }

// Chance returns true with probability p.
func (r *Rand) Chance(p float64) bool { return p > 0 && r.Float64() < p }

// Between returns a duration that is uniformly distributed over [lo, hi).
func (r *Rand) Between(lo, hi time.Duration) time.Duration {
	if hi <= lo {
		return lo
	}
	return lo + time.Duration(r.Int64N(int64(hi-lo)))
}

// Float returns a number that is uniformly distributed over [lo, hi).
func (r *Rand) Float(lo, hi float64) float64 { return lo + r.Float64()*(hi-lo) }

// Pick returns a random element of a list, which must not be empty.
func Pick[T any](r *Rand, of []T) T { return of[r.IntN(len(of))] }

// Queue is virtual time, and the events that are due. The zero Queue is empty, at time 0.
type Queue struct {
	now    time.Duration
	seq    uint64
	events events
}

// Now returns the time of the current event.
func (q *Queue) Now() time.Duration { return q.now }

// After schedules f to run when d has passed.
func (q *Queue) After(d time.Duration, f func()) { q.At(q.now+d, f) }

// At schedules f to run at time t, or now if t has passed. Events with the same time run in the order of these calls.
func (q *Queue) At(t time.Duration, f func()) {
	q.seq++
	heap.Push(&q.events, event{max(t, q.now), q.seq, f})
}

// Step runs the next event, and reports whether there was one.
func (q *Queue) Step() bool {
	if len(q.events) == 0 {
		return false
	}
	e := heap.Pop(&q.events).(event)
	q.now = e.at
	e.f()
	return true
}

type event struct {
	at  time.Duration
	seq uint64
	f   func()
}

type events []event

func (e events) Len() int { return len(e) }
func (e events) Less(i, j int) bool {
	if e[i].at != e[j].at {
		return e[i].at < e[j].at
	}
	return e[i].seq < e[j].seq
}
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *events) Push(v any)   { *e = append(*e, v.(event)) }
func (e *events) Pop() any {
	last := len(*e) - 1
	v := (*e)[last]
	(*e)[last] = event{}
	*e = (*e)[:last]
	return v
}
