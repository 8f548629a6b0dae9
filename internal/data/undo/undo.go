package undo

import (
	"math"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// Undo plans how to bring back the versions from a source, and applies the plan.
//
// The plan depends only on the source, the options and the base revision. So a member stores nothing between showing a
// plan and applying it: it computes the same plan again. Each transaction has the condition that its keys are still as
// they were at the base, so it never overwrites a change that the user has not seen. With Overwrite, the user has
// agreed to lose the newer values of these keys, so the only condition is that none of them has gained a lease.
type Undo struct {
	Planner
	Base *kv.View // the store that the versions are compared with
	// Together applies a transaction at one revision, instead of one for each key. See Log.BelongsTogether.
	Together bool
	// IfUnchanged requires the keys to be as they were at the base, even with Overwrite. It also requires that the
	// source's other keys still need no change in Latest, which is the current store.
	IfUnchanged bool
	Latest      *kv.View

	// MaxBytes limits the size of a transaction, and MaxMemory what it needs in memory. A single key always fits.
	MaxBytes, MaxMemory int64

	// Stop is called for each key. If it returns an error, Run fails.
	Stop func() error
	// Reserve is called before a transaction needs more memory, in bytes.
	Reserve func(bytes int) error
	// Apply executes a transaction. It is nil if only the plan is wanted. Plan.NotAtomic is set before it is called for
	// the first of several transactions.
	Apply func(*kv.Txn) error
	// Save, unless it is nil, is called with each version that the plan brings back. ReplacedBy is the key's revision
	// at the base, so that these versions lead to the same changes without any options.
	Save func(Version) error

	txn           kv.Txn
	bytes, memory int64 // of txn, even if it is not built
	outdated      bool  // checkLatest has added a condition that fails
}

const (
	opBytes  = 32  // size of a comparison and an operation, in addition to their keys and value
	opMemory = 600 // memory for them, in addition to their size
)

// Run completes the plan, and applies it if Apply is set. It applies nothing before the source has ended successfully,
// unless the plan needs several transactions.
func (u *Undo) Run(source Source) error {
	u.Plan.Base = u.Base.Revision()
	if err := source(u.add); err != nil {
		return err
	}
	return u.flush()
}

// add adds a key to the plan and, if the plan changes it, to the transaction.
func (u *Undo) add(old *Version) error {
	if err := u.Stop(); err != nil {
		return err
	}
	now, _ := u.Base.Get(old.Key)
	if !u.Add(old, &now) {
		u.checkLatest(old, &now)
		return nil
	}
	if u.Save != nil {
		saved := *old
		saved.ReplacedBy = now.ModRevision
		if err := u.Save(saved); err != nil {
			return err
		}
	}

	size := int64(2*len(old.Key) + len(old.Value) + opBytes)
	fits := u.bytes+size <= u.MaxBytes && u.memory+size+opMemory <= u.MaxMemory
	if !fits && u.bytes > 0 {
		u.Plan.NotAtomic = true
		if err := u.flush(); err != nil {
			return err
		}
	}
	u.bytes += size
	u.memory += size + opMemory
	if u.Apply == nil {
		return nil
	}

	u.txn.If = append(u.txn.If, u.condition(old.Key, now.ModRevision))
	u.txn.Then = append(u.txn.Then, old.op())
	return u.Reserve(int(size + opMemory))
}

// checkLatest makes the transaction fail if a key that needed no change at the base needs one now, or would be skipped
// although it is permanent in the source. It adds a condition instead of returning an error, so that a repeated request
// still gets the result that its idempotency key has.
func (u *Undo) checkLatest(old *Version, base *record.Entry) {
	if !u.IfUnchanged || u.outdated {
		return
	}
	latest, _ := u.Latest.Get(old.Key)
	isPermanent := old.Exists && !old.Leased // other keys may be locks, which come and go
	gainedLease := base.Lease == 0 && latest.Lease != 0
	if u.changesKeys(u.groupFor(old, &latest)) || (isPermanent && gainedLease) {
		u.txn.If = append(u.txn.If, u.condition(old.Key, math.MaxInt64)) // no key has this revision
		u.outdated = true
	}
}

// condition returns the comparison that must hold to change a key that had modRevision at the base.
func (u *Undo) condition(key string, modRevision int64) kv.Compare {
	if u.Overwrite && !u.IfUnchanged {
		return kv.Compare{Key: key, Target: kv.TargetLease, Op: kv.Equal, Number: 0}
	}
	return kv.Compare{Key: key, Target: kv.TargetModRevision, Op: kv.Equal, Number: modRevision}
}

// op returns the operation that brings the version back.
func (v *Version) op() kv.TxnOp {
	if !v.Exists {
		return kv.TxnOp{Op: kv.OpDeleteRange, Span: record.SingleKey(v.Key)}
	}
	return kv.TxnOp{Op: kv.OpPut, Key: v.Key, Value: v.Value}
}

// flush applies the current transaction, and starts the next one.
func (u *Undo) flush() error {
	txn := u.txn
	txn.CountsOnly = true
	// Kubernetes resumes a watch after the revision of the last key that it received.
	txn.SeparateRevisions = !u.Together || u.Plan.NotAtomic
	u.txn = kv.Txn{}
	u.bytes = 0
	u.memory = 0
	if u.Apply == nil {
		return nil
	}
	return u.Apply(&txn)
}
