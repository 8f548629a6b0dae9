package kv

import (
	"errors"
	"slices"
	"strings"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// Assumption is the condition of an OpPlannedTxn: nothing has happened in Span, since the transaction was planned, that
// would make its outcome differ from the plan. Comparisons cannot express this for a large span, and cannot detect a
// deleted key without naming it. An assumption looks at the history instead, so its size and its cost do not depend on
// the number of keys.
//
// The transaction's operations must be for single keys, in ascending order. None of these keys may have gained a lease.
type Assumption struct {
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

// Conflict returns the latest change that violates the assumption of a transaction with the given operations. If the
// history no longer reaches back to a.Since, there may be one, so found is true and key is empty.
func (s *State) Conflict(a *Assumption, ops []TxnOp) (key string, revision int64, found bool) {
	h := s.History()
	if h.Compacted() > a.Since {
		return "", 0, true
	}
	for r := range h.Backward(h.Revision()) {
		if r.Number <= a.Since {
			break
		}
		for c := range r.Changes {
			if a.Span.Contains(c.Key) && s.violates(c, a, ops) {
				return c.Key, r.Number, true
			}
		}
	}
	return "", 0, false
}

func (s *State) violates(c *history.KeyChange, a *Assumption, ops []TxnOp) bool {
	if a.Strict && !c.Leased() {
		return true
	}
	if before := c.Before(); before != record.None && before.ModRevision() <= a.Kept {
		return true
	}
	now, exists := s.Get(c.Key)
	if _, written := slices.BinarySearchFunc(ops, c.Key, compareOpKey); written {
		return now.Lease != 0
	}
	return a.Complete && exists && now.Lease == 0
}

// compareOpKey compares the key of a put, or of a delete of a single key, with another key.
func compareOpKey(o TxnOp, key string) int {
	if o.Op == OpPut {
		return strings.Compare(o.Key, key)
	}
	return strings.Compare(o.Span.Start, key)
}

func (s *State) plannedTxn(c *Command, index uint64) Result {
	if _, _, found := s.Conflict(c.Assumption, c.Txn.Then); found {
		return s.refuse(RefusedCondition)
	}
	return s.txn(c, index)
}

func (s *State) mayRunPlannedTxn(sender Token, c *Command) bool {
	return sender.Rights.Allows(c.Assumption.Span, Reading) && s.mayRunTxn(sender, c)
}

func validatePlannedTxn(c Command) error {
	if c.Assumption == nil {
		return errors.New("the assumption is missing")
	}
	if err := checkSpan(c.Assumption.Span); err != nil {
		return err
	}
	return validateTxn(c)
}

func (a *Assumption) code(c *codec.Coder) {
	codeSpan(c, &a.Span)
	codec.Number(c, &a.Since)
	codec.Number(c, &a.Kept)
	c.Bool(&a.Complete)
	c.Bool(&a.Strict)
}
