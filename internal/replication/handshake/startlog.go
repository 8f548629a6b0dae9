package handshake

import (
	"slices"
	"time"
)

// Position is a point in the history of a member's disk. The zero value precedes everything.
type Position struct {
	Incarnation uint64 // identifies one start of the member
	Writes      uint64 // number of synced writes to the log, counted across all starts
}

// after reports whether p is later than q. Both must belong to one history, in which neither field ever decreases.
func (p Position) after(q Position) bool {
	if p.Incarnation != q.Incarnation {
		return p.Incarnation > q.Incarnation
	}
	return p.Writes > q.Writes
}

// StartLog records a member's starts, and thus the positions that its disk has passed through.
//
// A write count alone would not be enough. A disk that was rolled back continues to count, and soon passes the numbers
// of the writes that it has lost. But it does so in a new incarnation, which records where the previous one ended on
// this disk.
type StartLog struct {
	// Starts contains the position at which each incarnation began, which is also where the previous one ended. It is
	// in ascending order and never empty. Its first element is the zero Position until there are more than maxStarts.
	Starts []Position
	Writes uint64 // the current count
}

const maxStarts = 1000

// NewStartLog returns the start log of a new disk.
func NewStartLog() StartLog { return StartLog{Starts: []Position{{}}} }

// Position returns the current position.
func (l StartLog) Position() Position {
	latest := l.Starts[len(l.Starts)-1]
	return Position{Incarnation: latest.Incarnation, Writes: l.Writes}
}

// Contains reports whether the disk has every write that the member had synced at position p. It does not if p's
// incarnation is missing from the log, or has ended on this disk with fewer writes: the disk is then a copy from before
// that start or from before that write.
//
// A position that is older than all recorded starts counts as contained. The log keeps only maxStarts starts, so such a
// position is not evidence of a rollback, and must not make a healthy member retire.
func (l StartLog) Contains(p Position) bool {
	end := l.Writes // where the incarnation of start ended on this disk
	for _, start := range slices.Backward(l.Starts) {
		if start.Incarnation <= p.Incarnation {
			return start.Incarnation == p.Incarnation && p.Writes <= end
		}
		end = start.Writes
	}
	return true
}

// maxClock is the latest plausible time. Restart ignores a clock that is beyond it, because incarnations never
// decrease, and members reject proposals whose incarnation is a century ahead of their own clocks. A single start with
// such a clock could otherwise keep the member from forwarding writes, even after the clock was corrected.
var maxClock = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)

// Restart returns the start log with one more start. It does not change l. The result must be on disk before the member
// sends a message. Otherwise, after a crash, peers would have seen an incarnation that the disk lacks, and the member
// would retire although it has lost nothing.
//
// An incarnation must never be used twice, for two reasons. A position that was lost in a rollback would look like a
// contained one. And the incarnation is part of the ID of each batch of commands that the member proposes, so the state
// machine would skip new batches as duplicates of old ones.
//
// The new incarnation is therefore higher than all in l, and higher than seen, the member's latest incarnation in the
// replicated data. A rollback may have removed later incarnations from both, so the new one is also at least the
// current Unix time in milliseconds. A wrong clock may show the same time at two starts, so a random number below 2^16
// is added.
func (l StartLog) Restart(seen uint64, now time.Time, random uint64) StartLog {
	next := max(l.Position().Incarnation, seen) + 1
	if now.Before(maxClock) {
		next = max(next, uint64(max(now.UnixMilli(), 0)))
	}
	next += random % (1 << 16) // at most about a minute ahead of the clock

	dropped := max(0, len(l.Starts)+1-maxStarts)
	starts := slices.Clone(l.Starts[dropped:])
	starts = append(starts, Position{Incarnation: next, Writes: l.Writes})
	return StartLog{Starts: starts, Writes: l.Writes}
}
