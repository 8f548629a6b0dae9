package kv

import "cmp"

// MaxLag returns how far the state's clock may lag the leader's, beyond the usual few heartbeats, given the time left
// until a deadline. Both are in milliseconds. Code that promises how much time is left must subtract it. See "Rare
// advances" in docs/decisions/state.md for the rule.
func MaxLag(left int64) int64 {
	const lag = 10_000
	const distant = 70_000
	if left > distant {
		return lag
	}
	return 0
}

// timer is the time when something ends. If it has not started yet, at is the log index since which it has been waiting
// for a clock advance.
type timer[ID cmp.Ordered] struct {
	at int64
	id ID
}

// timers sorts the timers of leases, results or tokens by time. Each timer is in one of the two
// trees.
type timers[ID cmp.Ordered] struct {
	waiting sortedSet[timer[ID]] // for a clock advance; at is a log index
	running sortedSet[timer[ID]] // at is a deadline in the state's clock
}

func newTimers[ID cmp.Ordered]() timers[ID] {
	less := func(a, b timer[ID]) bool {
		if a.at != b.at {
			return a.at < b.at
		}
		return a.id < b.id
	}
	return timers[ID]{newSortedSet(less), newSortedSet(less)}
}

func (t *timers[ID]) clone() timers[ID] {
	return timers[ID]{t.waiting.Copy(), t.running.Copy()}
}

// locate returns the tree for a timer, and the timer. It waits since index if deadline is not
// positive.
func (t *timers[ID]) locate(id ID, deadline int64, index uint64) (sortedSet[timer[ID]], timer[ID]) {
	if deadline <= 0 {
		return t.waiting, timer[ID]{int64(index), id}
	}
	return t.running, timer[ID]{deadline, id}
}

func (t *timers[ID]) add(id ID, deadline int64, index uint64) {
	tree, at := t.locate(id, deadline, index)
	tree.Set(at)
}

func (t *timers[ID]) remove(id ID, deadline int64, index uint64) {
	tree, at := t.locate(id, deadline, index)
	tree.Delete(at)
}

// nextWaiting returns the first item that is waiting for a clock advance and that the proposer of the given advance had
// applied.
func (t *timers[ID]) nextWaiting(advance *ClockAdvance) (id ID, ok bool) {
	first, ok := t.waiting.Min()
	return first.id, ok && uint64(first.at) <= advance.Seen
}

// nextDue returns the first item whose deadline has been reached.
func (t *timers[ID]) nextDue(clock int64) (id ID, ok bool) {
	first, ok := t.running.Min()
	return first.id, ok && first.at <= clock
}

// pending reports whether anything is waiting for a clock advance, and returns the earliest deadline, or 0 if
// there is none.
func (t *timers[ID]) pending() (waits bool, next int64) {
	first, _ := t.running.Min()
	return t.waiting.Len() > 0, first.at
}
