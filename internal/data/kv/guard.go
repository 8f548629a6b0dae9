package kv

import (
	"errors"
	"slices"
	"strings"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// Guard is the condition of an OpGuardedTxn: nothing has happened in Span, since the transaction was planned, that
// would make its outcome differ from the plan. Comparisons cannot express this for a large span, and cannot detect a
// deleted key without naming it. A guard looks at the history instead, so its size and its cost do not depend on the
// number of keys.
//
// The transaction's operations must be for single keys, in ascending order. None of these keys may have gained a lease.
type Guard struct {
	Span  record.Span
	Since int64 // the revision at which the transaction was planned
	// Kept is the highest mod revision of the keys that the plan needs as they are. No version up to Kept may have been
	// replaced. This also covers other old versions, but not those of keys that clients write all the time.
	Kept int64
	// Complete forbids keys without a lease that the plan has not seen.
	Complete bool
	// Strict forbids any change to a key without a lease.
	Strict bool
}

// Conflict returns the latest change that violates the guard of a transaction with the given operations. If the history
// no longer reaches back to g.Since, there may be one, so found is true and key is empty.
func (s *State) Conflict(g *Guard, ops []TxnOp) (key string, revision int64, found bool) {
	h := s.History()
	if h.Compacted() > g.Since {
		return "", 0, true
	}
	for r := range h.Backward(h.Revision()) {
		if r.Number <= g.Since {
			break
		}
		for i := range r.Changes {
			if c := &r.Changes[i]; g.Span.Contains(c.Key) && s.violates(c, g, ops) {
				return c.Key, r.Number, true
			}
		}
	}
	return "", 0, false
}

func (s *State) violates(c *history.KeyChange, g *Guard, ops []TxnOp) bool {
	if g.Strict && !c.Leased() {
		return true
	}
	if before, existed := c.Before(); existed && before.ModRevision <= g.Kept {
		return true
	}
	now, exists := s.Get(c.Key)
	if _, written := slices.BinarySearchFunc(ops, c.Key, compareOpKey); written {
		return now.Lease != 0
	}
	return g.Complete && exists && now.Lease == 0
}

// compareOpKey compares the key of a put, or of a delete of a single key, with another key.
func compareOpKey(o TxnOp, key string) int {
	if o.Op == OpPut {
		return strings.Compare(o.Key, key)
	}
	return strings.Compare(o.Span.Start, key)
}

func (s *State) guardedTxn(c *Command, index uint64) Result {
	if _, _, found := s.Conflict(c.Guard, c.Txn.Then); found {
		return s.refuse(RefusedCondition)
	}
	return s.txn(c, index)
}

func (s *State) mayRunGuardedTxn(sender Token, c *Command) bool {
	return sender.Rights.Allows(c.Guard.Span, false) && s.mayRunTxn(sender, c)
}

func validateGuardedTxn(c Command) error {
	if c.Guard == nil {
		return errors.New("the guard is missing")
	}
	if err := checkSpan(c.Guard.Span); err != nil {
		return err
	}
	return validateTxn(c)
}

func (g *Guard) code(c *codec.Coder) {
	codeSpan(c, &g.Span)
	codec.Number(c, &g.Since)
	codec.Number(c, &g.Kept)
	c.Bool(&g.Complete)
	c.Bool(&g.Strict)
}
