package kv

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"pontoon/internal/data/record"
)

// maxMillis limits times in milliseconds, so that adding a TTL cannot overflow.
const maxMillis = 1 << 60

// validate checks the rules that the types of a batch do not express. It ignores fields that the Op
// does not use, because the log does not contain them.
func (b *Batch) validate() error {
	if b.Member != 0 && b.Seq == 0 {
		return fmt.Errorf("the batch of member %d has no sequence number", b.Member)
	}
	for i := range b.Commands {
		c := &b.Commands[i]
		if err := c.Validate(); err != nil {
			return fmt.Errorf("command %d (%s): %w", i, c.operation().name, err)
		}
		if c.Op == OpChecksum && len(b.Commands) > 1 {
			return errors.New("a checksum must be the only command of a batch")
		}
	}
	return nil
}

// Validate returns an error if the command is invalid. An invalid command must not be proposed,
// because no member could decode its batch.
func (c *Command) Validate() error {
	if c.Wall < 0 || c.Wall > maxMillis {
		return fmt.Errorf("invalid wall clock %d", c.Wall)
	}
	if c.IdempotencyKey != nil {
		if err := checkSize("an idempotency key", int64(len(c.IdempotencyKey.Key)), 1, MaxIdempotencyKey); err != nil {
			return err
		}
	}
	return c.operation().validate(*c)
}

func validatePut(c Command) error {
	if err := checkPut(c.Key, c.TTL, c.Lease); err != nil {
		return err
	}
	if err := checkValue(c.Value); err != nil {
		return err
	}
	return c.If.validate()
}

func validateDelete(c Command) error {
	if err := checkKey(c.Key); err != nil {
		return err
	}
	return c.If.validate()
}

func validateDeleteRange(c Command) error { return checkSpan(c.Span) }

func validateTxn(c Command) error {
	if c.Txn == nil {
		return errors.New("the transaction is missing")
	}
	if c.Txn.depth() > MaxTxnDepth {
		return errors.New("too many levels of nested transactions")
	}
	return c.Txn.validate()
}

func validateGrant(c Command) error {
	if c.Lease != 0 { // the client has chosen the ID
		if err := checkLease(c.Lease); err != nil {
			return err
		}
	}
	return checkTTL(c.TTL)
}

func validateKeepAlive(c Command) error {
	if c.TTL != 0 { // the TTL changes
		if err := checkTTL(c.TTL); err != nil {
			return err
		}
	}
	return checkLease(c.Lease)
}

func validateRevoke(c Command) error { return checkLease(c.Lease) }

func validateAdvance(c Command) error {
	advance := &c.Advance
	if advance.Clock < 0 || advance.Clock > maxMillis {
		return fmt.Errorf("invalid clock %d", advance.Clock)
	}
	if advance.Wall < 0 || advance.Wall > maxMillis {
		return fmt.Errorf("invalid wall clock %d", advance.Wall)
	}

	for i, id := range advance.Renewed {
		if err := checkLease(id); err != nil {
			return err
		}
		if i > 0 && id <= advance.Renewed[i-1] {
			return fmt.Errorf("renewed lease %d follows %d", id, advance.Renewed[i-1])
		}
	}
	return nil
}

func validateChecksum(c Command) error {
	if c.Checksum == nil {
		return errors.New("the checksum is missing")
	}
	return nil
}

func validateRevision(c Command) error {
	if c.Revision < 0 || c.Revision > MaxRevision {
		return fmt.Errorf("invalid revision %d", c.Revision)
	}
	return nil
}

func validateBump(c Command) error {
	if c.Lease < 0 || c.Lease > MaxSkippedLease {
		return fmt.Errorf("cannot skip to lease ID %d", c.Lease)
	}
	return validateRevision(c)
}

func validateHistoryLimits(c Command) error {
	if c.Limits == nil {
		return errors.New("the limits are missing")
	}
	return c.Limits.Validate()
}

func validateCreateToken(c Command) error {
	if c.Token == nil {
		return errors.New("the token is missing")
	}
	return c.Token.Validate()
}

func validateUpdateToken(c Command) error {
	if c.Update == nil {
		return errors.New("the update is missing")
	}
	return c.Update.Validate(c.Key)
}

func validateDeleteToken(c Command) error { return CheckTokenName(c.Key) }

func validateRestoreTokens(c Command) error {
	if slices.ContainsFunc(c.Saved, func(t SavedToken) bool { return t.Validate() != nil }) {
		return errors.New("a saved token is invalid")
	}
	return c.If.validate()
}

func validateAuth(c Command) error { return c.Auth.validate() }

func checkSize(what string, bytes, least, most int64) error {
	if bytes < least || bytes > most {
		return fmt.Errorf("%s must have %d to %d bytes, not %d", what, least, most, bytes)
	}
	return nil
}

func checkKey(key string) error { return checkSize("a key", int64(len(key)), 1, record.MaxKeySize) }

func checkValue(value []byte) error { return checkSize("a value", int64(len(value)), 0, MaxValueSize) }

func checkPut(key string, ttl time.Duration, lease int64) error {
	if err := checkKey(key); err != nil {
		return err
	}
	switch {
	case ttl == 0 && lease == 0:
		return nil
	case ttl != 0 && lease != 0:
		return errors.New("a TTL and a lease cannot be combined")
	case ttl != 0:
		return checkTTL(ttl)
	}
	return checkLease(lease)
}

func checkTTL(ttl time.Duration) error {
	if ttl < time.Millisecond || ttl > MaxTTL || ttl%time.Millisecond != 0 {
		return fmt.Errorf("a TTL must be a number of milliseconds up to %v, not %v", MaxTTL, ttl)
	}
	return nil
}

func checkLease(id int64) error {
	if !record.IsLeaseID(id) {
		return fmt.Errorf("invalid lease ID %d", id)
	}
	return nil
}

// checkSpan allows bounds one byte longer than the longest key, because record.SingleKey needs the extra byte.
func checkSpan(s record.Span) error {
	if len(s.Start) > record.MaxKeySize+1 || len(s.End) > record.MaxKeySize+1 {
		return fmt.Errorf("the ends of a span are too long, with %d and %d bytes", len(s.Start), len(s.End))
	}
	return nil
}

func (p *Precondition) validate() error {
	if p.Kind > CheckNoneOf {
		return fmt.Errorf("unknown precondition %d", p.Kind)
	}
	if p.Kind != CheckAnyOf && p.Kind != CheckNoneOf {
		return nil // only these have revisions
	}

	if len(p.Revisions) < 1 || len(p.Revisions) > MaxRevisions {
		return fmt.Errorf("a precondition must have 1 to %d revisions, not %d", MaxRevisions, len(p.Revisions))
	}
	if lowest := slices.Min(p.Revisions); lowest < 0 {
		return fmt.Errorf("invalid revision %d in a precondition", lowest)
	}
	return nil
}

// depth returns the number of levels of nested transactions.
func (t *Txn) depth() (most int) {
	for _, branch := range [...][]TxnOp{t.Then, t.Else} {
		for i := range branch {
			if branch[i].Op == OpTxn && branch[i].Txn != nil {
				most = max(most, 1+branch[i].Txn.depth())
			}
		}
	}
	return most
}

func (t *Txn) validate() error {
	for i := range t.If {
		if err := t.If[i].validate(); err != nil {
			return fmt.Errorf("comparison %d: %w", i, err)
		}
	}
	for _, branch := range [...][]TxnOp{t.Then, t.Else} {
		for i := range branch {
			if err := branch[i].validate(); err != nil {
				return fmt.Errorf("operation %d: %w", i, err)
			}
		}
		if !t.SeparateRevisions && len(branch) > 1 {
			if _, err := checkPuts(branch, map[string]bool{}); err != nil {
				return err
			}
		}
	}

	isGetOrTxn := func(o TxnOp) bool { return o.Op == OpGet || o.Op == OpTxn }
	if t.SeparateRevisions && (len(t.Else) > 0 || t.has(isGetOrTxn)) {
		return errors.New("separate revisions cannot be combined with gets, nested transactions or else")
	}
	return nil
}

func (c *Compare) validate() error {
	testsEquality := c.Op == Equal || c.Op == NotEqual
	isBoolean := c.Number == 0 || c.Number == 1
	switch {
	case c.Op < Equal || c.Op > Greater:
		return fmt.Errorf("unknown operator %d", c.Op)
	case c.Target < TargetModRevision || c.Target > TargetLease:
		return fmt.Errorf("unknown target %d", c.Target)
	case c.Target == TargetExists && (!testsEquality || !isBoolean):
		return fmt.Errorf("invalid test for existence, with operator %d and number %d", c.Op, c.Number)
	case c.Key != "":
		return checkKey(c.Key)
	}
	return checkSpan(c.Span)
}

func (o *TxnOp) validate() error {
	switch o.Op {
	case OpPut:
		if err := checkValue(o.Value); err != nil {
			return err
		}
		setsValue := len(o.Value) > 0
		setsLease := o.Lease != 0
		if (o.KeepValue && setsValue) || (o.KeepLease && setsLease) {
			return errors.New("a put cannot both keep and replace a value or lease")
		}
		return checkPut(o.Key, o.TTL, o.Lease)
	case OpDeleteRange:
		return checkSpan(o.Span)
	case OpGet:
		if o.Limit < 0 || o.Limit > 1<<31-1 {
			return fmt.Errorf("invalid limit %d", o.Limit)
		}
		return checkSpan(o.Span)
	case OpTxn:
		if o.Txn == nil || o.Txn.SeparateRevisions || o.Txn.CountsOnly {
			return errors.New("the nested transaction is missing or invalid")
		}
		return o.Txn.validate()
	}
	return fmt.Errorf("unknown op %d", o.Op)
}

// checkPuts refuses a branch that puts a key twice, because a key has at most one version per revision. It uses a set,
// so that large transactions do not take quadratic time.
//
// put has the keys that earlier operations may have put. checkPuts adds the keys that the branch may put to this set,
// and returns them.
func checkPuts(ops []TxnOp, put map[string]bool) (added []string, err error) {
	for i := range ops {
		o := &ops[i]
		switch o.Op {
		case OpPut:
			if put[o.Key] {
				return nil, fmt.Errorf("operation %d: key %q is put twice", i, o.Key)
			}
			put[o.Key] = true
			added = append(added, o.Key)
		case OpTxn: // only one of its branches will be executed
			then, err := checkPuts(o.Txn.Then, put)
			if err != nil {
				return nil, err
			}
			for _, key := range then {
				delete(put, key)
			}
			otherwise, err := checkPuts(o.Txn.Else, put)
			if err != nil {
				return nil, err
			}
			for _, key := range then {
				put[key] = true
			}
			added = append(added, then...)
			added = append(added, otherwise...)
		}
	}
	return added, nil
}
