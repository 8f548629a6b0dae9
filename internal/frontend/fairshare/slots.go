// Package fairshare limits the concurrent requests and the memory of a member's clients, so that no client can take
// everything. Slots counts requests, and Budget counts bytes. See docs/decisions/limits.md.
//
// Both identify a client by a principal: usually its token (access.Caller.Principal), or otherwise its address. The
// empty principal may use the whole limit.
package fairshare

import (
	"hash/maphash"
	"sync/atomic"
)

// Slots limits how many requests, streams or connections of one kind a member serves at once, and shares them between
// tokens. A token gets another slot only if at least as many remain free as it then holds. So it never has more than
// half of them, and several busy tokens leave some for others. The last eighth is reserved for tokens that have no slot
// yet, and half of it for root. Where all clients have the same rights, as in a cluster without tokens, they can use
// all slots.
//
// Budget shares memory by the same rule: a slot is then a byte.
//
// Nothing here locks or allocates, because each request of a token needs slots.
type Slots struct {
	Used atomic.Int64

	// held counts the slots of each token. The hash of a token selects one counter in each row, and the lower value
	// applies: tokens that share a counter in one row rarely share the other one, too.
	held [2][1 << slotBits]atomic.Int64
}

const slotBits = 10

var slotSeed = maphash.MakeSeed()

// Acquire reserves one of limit slots, and reports whether it succeeded. The caller returns the slot with Release.
func (s *Slots) Acquire(principal string, limit int) bool {
	return s.acquire(principal, 1, int64(limit))
}

// Release returns a slot.
func (s *Slots) Release(principal string) { s.add(principal, -1) }

// acquire reserves n of limit slots at once. It always succeeds if nobody else has one.
func (s *Slots) acquire(principal string, n, limit int64) bool {
	used, held := s.add(principal, n)
	alone := used == n && limit > 0
	if alone {
		return true
	}

	ok := used <= limit
	if principal != "" {
		ok = withinShare(n, held, limit-used, limit)
	}
	if !ok {
		s.add(principal, -n)
	}
	return ok
}

// withinShare reports whether a token may take n of limit slots, by the rule described at Slots. held and free are the
// numbers of slots that the token would then have, and that would remain.
func withinShare(n, held, free, limit int64) bool {
	first := held == n && n <= max(limit/16, 1) // a large request does not qualify, even if it is the first
	reserved := limit / 8
	if first {
		reserved /= 2
	}
	reserved = max(reserved, min(limit-1, 1)) // one slot remains for root, unless there is only one
	if free < reserved {
		return false
	}
	return first || held <= free
}

// MayWait reports whether a request may start waiting for other clients, as a watch or a lock request does. used is the
// number of slots taken, including the request's own. An eighth of limit must remain free for the requests that end
// such waits. See "Waiters" in docs/decisions/limits.md.
//
// Waiters need no counter of their own: each one takes its slots before this check, so the last one to pass it has
// counted all the others.
func MayWait(used, limit int64) bool {
	spare := max(limit/8, min(limit-1, 1)) // at least one slot, unless there is only one
	return limit-used >= spare
}

// MayWait is like the function MayWait, but also keeps part of a token's share free: the token must hold fewer than
// half as many slots as remain free.
func (s *Slots) MayWait(principal string, limit int) bool {
	return s.mayWait(principal, 0, int64(limit))
}

// mayWait is MayWait for a principal that is about to take n more slots.
func (s *Slots) mayWait(principal string, n, limit int64) bool {
	used, held := s.add(principal, 0)
	used += n
	held += n
	if principal != "" && 2*held >= limit-used {
		return false
	}
	return MayWait(used, limit)
}

// add changes the number of slots that a principal has. It returns how many slots are in use in total, and how many of
// them the principal has.
func (s *Slots) add(principal string, n int64) (used, held int64) {
	if principal != "" {
		hash := maphash.String(slotSeed, principal)
		a := &s.held[0][hash>>(64-slotBits)]
		b := &s.held[1][hash%(1<<slotBits)]
		held = min(a.Add(n), b.Add(n))
	}
	return s.Used.Add(n), held
}
