package access

import (
	"sync"
	"time"
)

// MaxLockTTL is the longest TTL for which a restore keeps a lock from having two holders.
const MaxLockTTL = time.Minute

// writersFirst is how long lists wait after a cluster has opened. The registrations in a backup have expired, so a
// reader that returned together with the services would find almost none of them. Services need about 2 s to register
// again.
const writersFirst = 4 * time.Second

// Opening decides which requests must still wait after a restore has opened the cluster. It delays none unless this
// process has seen the cluster closed, and so does a nil Opening.
type Opening struct {
	// Started is when this member started. The lost cluster ended before that, so a TTL later, its clients have given up
	// their locks.
	Started time.Time

	mu struct {
		sync.Mutex
		writersAt time.Time // when the last writers that had to wait could continue
	}
}

// SawClosed records that the cluster is still waiting for its restore.
func (o *Opening) SawClosed() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.writersAt = time.Now()
}

// ListDelay returns how long a request for a range of keys must wait. The time can grow during the wait.
func (o *Opening) ListDelay() time.Duration {
	if o == nil {
		return 0
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return max(time.Until(o.mu.writersAt.Add(writersFirst)), 0)
}

// MayDelayLocks reports whether LockDelay can return a delay.
func (o *Opening) MayDelayLocks() bool {
	if o == nil || time.Since(o.Started) >= MaxLockTTL {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.mu.writersAt.IsZero()
}

// LockDelay returns how long a write that could acquire a lock with the given TTL must wait. The restore has waited
// only for the locks in its backup, but a lock can be newer than that. Its contenders usually have the holder's TTL.
//
// Such a write may also be a registration, so lists that are still waiting for the writers wait for this one, too.
func (o *Opening) LockDelay(ttl time.Duration) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	safeAt := o.Started.Add(ttl)
	listsAreWaiting := time.Since(o.mu.writersAt) < writersFirst
	if listsAreWaiting && safeAt.After(o.mu.writersAt) {
		o.mu.writersAt = safeAt
	}
	return max(time.Until(safeAt), 0)
}
