package replica

import (
	"time"

	"pontoon/internal/data/kv"
)

// Limits on the keys that Leases returns.
const (
	MaxLeaseKeys  = 1_000  // of one lease
	MaxListedKeys = 10_000 // of all leases on one page; a page ends when it has more
)

// LeaseInfo is the state of a lease at one point in time.
type LeaseInfo struct {
	kv.Lease
	Remaining time.Duration
	Keys      []string // the first MaxLeaseKeys keys that are attached to it
}

// Leases returns up to limit leases in the order of their IDs, starting at the ID from, and whether there are more. now
// is the time of the lease clock, in milliseconds. LeaseInfo.Keys is empty unless withKeys is set.
func (r *Replica) Leases(from int64, limit int, withKeys bool, now int64) (page []LeaseInfo, more bool) {
	r.RLock()
	defer r.RUnlock()
	listedKeys := 0
	r.State.AscendLeases(from, 0, func(l kv.Lease, _ []string) bool {
		if len(page) == limit || listedKeys > MaxListedKeys {
			more = true
			return false
		}
		var keys []string
		if withKeys {
			keys = r.State.LeaseKeys(l.ID, MaxLeaseKeys)
		}
		page = append(page, LeaseInfo{Lease: l, Remaining: l.Remaining(now), Keys: keys})
		listedKeys += len(keys)
		return true
	})
	return page, more
}
