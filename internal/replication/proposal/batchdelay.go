package proposal

import (
	"time"

	"pontoon/internal/base/wait"
)

// BatchDelay implements group commit. Appending costs almost the same for one command as for many: three syncs, the
// messages and the wake-ups. So while an append is in progress, the leader delays new proposals and then combines
// them into one larger append. A single client never waits.
//
// There are two exceptions. If the followers are far away, nothing is delayed. And no proposal is delayed by more
// than two ticks; otherwise the leader's own proposals (kv.Tick, membership changes) could delay the others forever.
//
// See docs/decisions/group-commit.md for the rationale.
type BatchDelay struct {
	lastProposed uint64              // tick of the last proposal
	timedEntry   uint64              // last entry of the append that is being timed, or 0 if there is none
	timedSince   time.Time           // start of that append
	Latency      wait.LatencyTracker // time from an append to its commit
}

// Active reports whether proposals must wait if an append is in progress.
func (g *BatchDelay) Active(tick uint64) bool { return !g.Latency.IsHigh() && tick-g.lastProposed < 2 }

// Proposed records that the waiting commands were proposed.
func (g *BatchDelay) Proposed(tick uint64) { g.lastProposed = tick }

// Appends must be called before each append is sent. last is the index of its last entry.
func (g *BatchDelay) Appends(last uint64, now time.Time) {
	if g.timedEntry == 0 {
		g.timedEntry, g.timedSince = last, now
	}
}

// Committed must be called whenever the commit index changes.
func (g *BatchDelay) Committed(index uint64, now time.Time) {
	if g.timedEntry > 0 && index >= g.timedEntry {
		g.Latency.Observe(now.Sub(g.timedSince))
		g.timedEntry = 0
	}
}
