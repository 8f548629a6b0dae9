// Package leaseclock provides the clock for leases. All members agree on its time, it never runs too fast, and it stops
// during outages.
//
// The clock is a number of milliseconds in the replicated state. It changes only through clock advances: log entries
// that the leader proposes while something can expire. Each advance adds the time since the leader's previous advance.
// This duration is measured with the monotonic clock of one process, so wall clocks do not matter.
//
// Time should count only while owners can renew their leases. Therefore:
//
//   - The first advance of a leader does not add the time since the last advance of the previous one. The clock also stands
//     still for another graceTime, so that clients can find the new leader before anything expires.
//   - No advance is further than maxAhead from the last one that the leader has applied. So hardly any time counts while
//     commits are stalled or the leader is suspended.
//
// While all deadlines are distant, advances are rare, so that an idle cluster hardly writes. The replicated clock may
// then lag by another kv.MaxLag, which the next advance makes up for.
//
// The caller must ensure two more things:
//
//   - A leader proposes advances only after it has applied an entry of its own term. By then it has applied all advances of
//     previous terms.
//   - An advance is applied only if its log entry has the term in which it was proposed. A delayed advance of a previous
//     leader could be ahead.
//
// A lease starts to run at the first advance that was proposed some time after the leader had applied its grant
// (kv.ClockAdvance.Seen). So it never expires early, counted from when the client sent the request. Nor does it expire
// early counted from the response, if a follower's response took no longer than that time.
//
// The leader also collects renewals of leases in memory, and writes them with the next advance. Members respond to
// their clients before that (kv.State.KeepAliveInMemory), so a renewal may be lost with its leader. The state therefore
// extends the leases that could be affected when it applies an advance of another term.
//
// One advance starts and expires a limited number of leases. If more remain, the leader proposes the next advance as
// soon as it has applied the previous one, but no sooner, so that other writes wait for only one advance.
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
	advanceEvery = 5 // unless advances are rare
	maxAhead     = 7 // longer than advanceEvery, because advances may be late
	graceTime    = 10
)

// ClockState is the part of the replicated state that an Advancer needs. The goroutine that applies the log publishes
// it.
type ClockState struct {
	Term      uint64    // of the last applied entry
	Applied   uint64    // index of the last applied entry
	Clock     int64     // in milliseconds
	At        time.Time // when Clock was applied
	Active    bool      // something can expire
	Unstarted bool      // a lease waits for its first advance
	Inherited bool      // there were leases when Term began
	Next      int64     // the earliest deadline, on the same clock, or 0 if there is none

	Wall       int64 // kv.ClockAdvance.Wall of the last applied advance
	Unfinished bool  // that advance left some leases waiting to start
}

// Now returns the approximate time of the clock, in milliseconds, to show how much of a TTL remains.
func (r *ClockState) Now(now time.Time) int64 { return r.Clock + now.Sub(r.At).Milliseconds() }

// Overdue reports whether the last advance has left work for the next one.
func (r *ClockState) Overdue() bool {
	expiryDue := r.Next != 0 && r.Next <= r.Clock
	return r.Unfinished || expiryDue
}

// MaxAhead returns how far unapplied advances can move the clock, in addition to kv.MaxLag.
func MaxAhead(interval time.Duration) time.Duration { return maxAhead * interval }

// Advancer decides when the leader proposes an advance, and computes its time. Only the raft loop may use it.
type Advancer struct {
	Interval time.Duration // between raft's ticks; call Note and NextAdvance at each of them

	// The last advance that this member has proposed. After an election, since is in the future: the clock stands still
	// until then.
	term  uint64
	clock int64
	since time.Time
	wall  int64 // zero if raft dropped that advance, or if term has had no advance yet

	elected time.Time // first call of NextAdvance in term
	called  time.Time // last call of NextAdvance

	eagerUntil time.Time          // until this time, an advance is due every Interval
	renewed    map[int64]struct{} // leases to renew with the next advance

	seen    [2]uint64 // ClockState.Applied at the last two calls of Note that counted, oldest first
	notedAt time.Time // last call of Note that counted
}

// Note records the index that is applied now. The next advance uses the one that was recorded about one Interval
// earlier (kv.ClockAdvance.Seen): by then, followers have normally applied it too, and responded to their clients.
func (t *Advancer) Note(r *ClockState, now time.Time) {
	// Raft's ticks may come early, so a little less than Interval is enough. After a delay, two ticks may come in
	// quick succession; the second one does not count.
	if now.Sub(t.notedAt) >= t.Interval*3/4 {
		t.seen[0] = t.seen[1]
		t.seen[1] = r.Applied
		t.notedAt = now
	}
}

// NoLease can be renewed to get an advance soon, even if advances are rare.
const NoLease = -1

// Renew renews leases with the next advance. Only the leader may call it.
func (t *Advancer) Renew(leases ...int64) {
	if t.renewed == nil {
		t.renewed = map[int64]struct{}{}
	}
	for _, id := range leases {
		t.renewed[id] = struct{}{}
	}
}

// Dropped records that raft has dropped the last advance. The next advance takes over its renewals and does not wait
// for it.
func (t *Advancer) Dropped(advance kv.ClockAdvance) {
	t.Renew(advance.Renewed...)
	t.wall = 0
}

// HasAdvanced reports whether this member has proposed an advance in the given term.
func (t *Advancer) HasAdvanced(term uint64) bool { return t.term == term && t.wall != 0 }

// Forget drops all renewals, because the term in which this member led has ended.
func (t *Advancer) Forget() { t.renewed = nil }

// NextAdvance returns the advance that the leader of term must propose now, if one is due. If raft drops it, call
// Dropped.
func (t *Advancer) NextAdvance(r *ClockState, term uint64, now time.Time) (advance kv.ClockAdvance, due bool) {
	if r.Term != term {
		return advance, false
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
		return advance, false
	}

	every, ahead := t.pace(r, now)
	passed := max(0, now.Sub(t.since))
	clock := max(t.clock, min(t.clock+passed.Milliseconds(), r.Clock+ahead.Milliseconds()))
	switch {
	case passed >= every:
	case r.Overdue():
		if t.wall != 0 && t.wall != r.Wall { // the last advance is not applied yet
			return advance, false
		}
	case passed > 0 && now.Before(t.eagerUntil): // the time since the last advance is lost if the leader changes again
	case r.Next != 0 && r.Next <= clock && passed >= t.Interval:
	case r.Unstarted && passed >= 2*t.Interval:
	default:
		return advance, false
	}

	t.clock = clock
	t.wall = now.UnixMilli()
	if passed > 0 {
		t.since = now
	}
	delete(t.renewed, NoLease)
	advance = kv.ClockAdvance{Clock: clock, Wall: t.wall, Seen: t.seen[0], Term: term, Renewed: slices.Sorted(maps.Keys(t.renewed))}
	t.renewed = nil
	return advance, true
}

// pace returns the longest pause between two advances, and how far the next one may be ahead of the applied clock.
func (t *Advancer) pace(r *ClockState, now time.Time) (every, ahead time.Duration) {
	every = advanceEvery * t.Interval
	ahead = MaxAhead(t.Interval)
	suspended := max(0, now.Sub(t.called)-ahead)
	t.called = now

	lag := time.Duration(kv.MaxLag(r.Next-r.Clock)) * time.Millisecond
	// An advance that is not applied yet could start a short lease, which ClockState does not show.
	if lag == 0 || t.wall == 0 || t.wall != r.Wall || t.clock != r.Clock {
		return every, ahead
	}
	t.since = t.since.Add(suspended)
	if len(t.renewed) == 0 { // the pauses grow gradually, so that most of each term counts even if terms are short
		every = max(every, min(lag, t.since.Sub(t.elected)/2))
	}
	return every, ahead + lag
}
