package wait

import "time"

// LatencyTracker detects that responses come from far away. Waiting for one response before sending the next request
// then doubles the latency of both. A busy machine delays some responses, but distance delays all of them, so only a
// run of slow responses counts.
type LatencyTracker struct {
	highInARow int // slow responses since the last fast one
}

const (
	// MaxNearby is the longest response time that counts as fast.
	MaxNearby = 30 * time.Millisecond

	highAfter = 16 // slow responses in a row
)

// Observe records how long a response took.
func (d *LatencyTracker) Observe(took time.Duration) {
	if d.highInARow++; took <= MaxNearby {
		d.highInARow = 0
	}
}

// IsHigh reports whether requests should be sent without waiting for earlier responses.
func (d *LatencyTracker) IsHigh() bool { return d.highInARow >= highAfter }
