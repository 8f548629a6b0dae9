// Package leaseclock provides the clock for leases. All members agree on its time, it never runs too fast, and it stops
// during outages.
//
// The clock is a number of milliseconds in the replicated state. It changes only through ticks: log entries that the
// leader proposes while something can expire. Each tick adds the time since the leader's previous tick. This duration is
// measured with the monotonic clock of one process, so wall clocks do not matter.
//
// Time should count only while owners can renew their leases. Therefore:
//
//   - The first tick of a leader does not add the time since the last tick of the previous one. The clock also stands
//     still for another graceTime, so that clients can find the new leader before anything expires.
//   - No tick is further than maxAhead from the last one that the leader has applied. So hardly any time counts while
//     commits are stalled or the leader is suspended.
//
// While all deadlines are distant, ticks are rare, so that an idle cluster hardly writes. The tick after one that the
// leader has applied may then be further ahead, by kv.MaxLag. That much time may count even if commits are stalled, and
// is lost if the leader changes. Anything that has to start or be renewed gets a tick without extra delay.
//
// The caller must ensure two more things:
//
//   - A leader proposes ticks only after it has applied an entry of its own term. By then it has applied all ticks of
//     previous terms.
//   - A tick is applied only if its log entry has the term in which it was proposed. A delayed tick of a previous
//     leader could be ahead.
//
// A lease starts to run at the first tick that was proposed some time after the leader had applied its grant
// (kv.ClockAdvance.Seen). So it never expires early, counted from when the client sent the request. Nor does it expire early
// counted from the response, if a follower's response took no longer than that time.
//
// The leader also collects renewals of leases in memory, and writes them with the next tick. Members respond to their
// clients before that (kv.State.KeepAliveInMemory), so a renewal may be lost with its leader. The state therefore
// extends the leases that could be affected when it applies a tick of another term.
//
// One tick starts and expires a limited number of leases. If more remain, the leader proposes the next tick as soon as
// it has applied the previous one, but no sooner, so that other writes wait for only one tick.
//
// See docs/decisions/time.md for the rationale.
package leaseclock

import (
	"maps"
	"slices"
	"time"

	"pontoon/internal/data/kv"
)

// Times in units of Advancer.Interval.
const (
	tickEvery = 5 // unless ticks are rare
	maxAhead  = 7 // longer than tickEvery, because ticks may be late
	graceTime = 10
)

// ClockState is the part of the replicated state that a Advancer needs. The goroutine that applies the log publishes it.
type ClockState struct {
	Term      uint64    // of the last applied entry
	Applied   uint64    // index of the last applied entry
	Clock     int64     // in milliseconds
	At        time.Time // when Clock was applied
	Active    bool      // something can expire
	Unstarted bool      // a lease waits for its first tick
	Inherited bool      // there were leases when Term began
	Next      int64     // the earliest deadline, on the same clock, or 0 if there is none

	Wall       int64 // kv.ClockAdvance.Wall of the last applied tick
	Unfinished bool  // that tick left some leases waiting to start
}

// Now returns the approximate time of the clock, in milliseconds, to show how much of a TTL remains.
func (r *ClockState) Now(now time.Time) int64 { return r.Clock + now.Sub(r.At).Milliseconds() }

// Overdue reports whether the last tick has left work for the next one.
func (r *ClockState) Overdue() bool {
	expiryDue := r.Next != 0 && r.Next <= r.Clock
	return r.Unfinished || expiryDue
}

// MaxAhead returns how far unapplied ticks can advance the clock, in addition to kv.MaxLag.
func MaxAhead(interval time.Duration) time.Duration { return maxAhead * interval }

// Advancer decides when the leader proposes a tick, and computes its time. Only the raft loop may use it.
type Advancer struct {
	Interval time.Duration // between raft's ticks; call Note and NextAdvance at each of them

	// The last tick that this member has proposed. After an election, since is in the future: the clock stands still
	// until then.
	term  uint64
	clock int64
	since time.Time
	wall  int64 // zero if raft dropped that tick, or if term has had no tick yet

	elected time.Time // first call of NextAdvance in term
	called  time.Time // last call of NextAdvance

	eagerUntil time.Time          // until this time, a tick is due every Interval
	renewed    map[int64]struct{} // leases to renew with the next tick

	seen    [2]uint64 // ClockState.Applied at the last two calls of Note that counted, oldest first
	notedAt time.Time // last call of Note that counted
}

// Note records the index that is applied now. The next tick uses the one that was recorded about one Interval earlier
// (kv.ClockAdvance.Seen): by then, followers have normally applied it too, and responded to their clients.
func (t *Advancer) Note(r *ClockState, now time.Time) {
	// Raft's ticks may come early, so a little less than Interval is enough. After a delay, two ticks may come in
	// quick succession; the second one does not count.
	if now.Sub(t.notedAt) >= t.Interval*3/4 {
		t.seen[0] = t.seen[1]
		t.seen[1] = r.Applied
		t.notedAt = now
	}
}

// NoLease can be renewed to get a tick soon, even if ticks are rare.
const NoLease = -1

// Renew renews leases with the next tick. Only the leader may call it.
func (t *Advancer) Renew(leases ...int64) {
	if t.renewed == nil {
		t.renewed = map[int64]struct{}{}
	}
	for _, id := range leases {
		t.renewed[id] = struct{}{}
	}
}

// Dropped records that raft has dropped the last tick. The next tick takes over its renewals and does not wait for it.
func (t *Advancer) Dropped(tick kv.ClockAdvance) {
	t.Renew(tick.Renewed...)
	t.wall = 0
}

// HasAdvanced reports whether this member has proposed a tick in the given term.
func (t *Advancer) HasAdvanced(term uint64) bool { return t.term == term && t.wall != 0 }

// Forget drops all renewals, because the term in which this member led has ended.
func (t *Advancer) Forget() { t.renewed = nil }

// NextAdvance returns the tick that the leader of term must propose now, if one is due. If raft drops it, call Dropped.
func (t *Advancer) NextAdvance(r *ClockState, term uint64, now time.Time) (tick kv.ClockAdvance, due bool) {
	if r.Term != term {
		return tick, false
	}
	if t.term != term {
		t.term = term
		t.clock = r.Clock
		t.since = now
		t.wall = 0
		t.elected = now
		if r.Inherited { // the owners of these leases have to find the new leader
			t.since = now.Add(graceTime * t.Interval)
			t.eagerUntil = t.since.Add(graceTime * t.Interval)
		}
	}
	if !r.Active {
		return tick, false
	}

	every, ahead := t.pace(r, now)
	passed := max(0, now.Sub(t.since))
	clock := max(t.clock, min(t.clock+passed.Milliseconds(), r.Clock+ahead.Milliseconds()))
	switch {
	case passed >= every:
	case r.Overdue():
		if t.wall != 0 && t.wall != r.Wall { // the last tick is not applied yet
			return tick, false
		}
	case passed > 0 && now.Before(t.eagerUntil): // the time since the last tick is lost if the leader changes again
	case r.Next != 0 && r.Next <= clock && passed >= t.Interval:
	case r.Unstarted && passed >= 2*t.Interval:
	default:
		return tick, false
	}

	t.clock = clock
	t.wall = now.UnixMilli()
	if passed > 0 {
		t.since = now
	}
	delete(t.renewed, NoLease)
	tick = kv.ClockAdvance{Clock: clock, Wall: t.wall, Seen: t.seen[0], Term: term, Renewed: slices.Sorted(maps.Keys(t.renewed))}
	t.renewed = nil
	return tick, true
}

// pace returns the longest pause between two ticks, and how far the next one may be ahead of the applied clock.
func (t *Advancer) pace(r *ClockState, now time.Time) (every, ahead time.Duration) {
	every = tickEvery * t.Interval
	ahead = MaxAhead(t.Interval)
	suspended := max(0, now.Sub(t.called)-ahead)
	t.called = now

	lag := time.Duration(kv.MaxLag(r.Next-r.Clock)) * time.Millisecond
	// A tick that is not applied yet could start a short lease, which ClockState does not show.
	if lag == 0 || t.wall == 0 || t.wall != r.Wall || t.clock != r.Clock {
		return every, ahead
	}
	t.since = t.since.Add(suspended)
	if len(t.renewed) == 0 { // the pauses grow gradually, so that most of each term counts even if terms are short
		every = max(every, min(lag, t.since.Sub(t.elected)/2))
	}
	return every, ahead + lag
}
