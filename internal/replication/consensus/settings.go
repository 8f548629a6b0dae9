package consensus

import (
	"time"

	"pontoon/internal/base/flagname"
)

// Settings are the values on which the rules depend.
type Settings struct {
	ID              uint64
	TickInterval    time.Duration // The leader sends a heartbeat in each tick.
	ElectionTicks   int           // A follower campaigns after n to 2n-1 ticks without a leader.
	ElectionTimeout time.Duration // After this time, a follower has certainly campaigned.
	LeaderPriority  int           // A healthy voter with a higher priority takes over.

	MaxAppendBytes int64 // of the entries in one message
	CatchUpBytes   int64 // of the log that is kept in memory for followers
	MaxLogBytes    int64 // of the log that is kept for a follower that receives a snapshot

	// CapBuffer limits the size of a queue to what the member's memory allows.
	CapBuffer func(wanted int64) int64

	// These only affect the log and the advice for operators.
	Names           flagname.Style
	PeerURL         string
	MembersFromDisk bool // The flags do not determine the member's URL.
	ServesPeerURL   func(url string) bool
	Schemes         func(urls []string) []string
	RemoveCommand   func(id uint64) string
}
