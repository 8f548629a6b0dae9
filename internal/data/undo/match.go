package undo

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// Match plans how to make the keys under a prefix match a source, in one transaction.
//
// Unlike an Undo, it keeps the source, so that it can plan again if another client interferes. That needs little
// memory: the versions that differ must fit in a transaction, and the others share the memory of the store.
type Match struct {
	Prefix      string
	Delete      bool  // also delete the keys that the source lacks
	SkipFolders bool  // the source's folders are not created, but those that exist are not deleted either
	IfRevision  int64 // unless it is zero, no key without a lease may have changed since
	ShowHidden  bool  // errors may name keys from the hidden history; see history.History.Hidden
	DryRun      bool  // keys with a lease are listed as changes, instead of being refused

	// Guard, unless it is zero, is an alternative to IfRevision. Plan then fails unless it finds the reviewed changes, or
	// none because those have been made. InstanceIDs are the keys that it is checked with.
	Guard       Guard
	InstanceIDs []uint64

	MaxKeyBytes   int   // of a key that is written
	MaxValueBytes int64 // of a value that is written
	MaxBytes      int64 // of the transaction; a single key always fits

	// Stop is called for each key. If it returns an error, Plan fails.
	Stop func() error
	// Reserve is called before the source or a plan needs more memory, in bytes.
	Reserve func(bytes int) error

	versions []Version
	differ   txnSize // of the versions that differ from the store
	reserved int     // the number of changes for which Plan has reserved memory
}

// Difference is the result of Match.Plan.
type Difference struct {
	Changes    []Change      // in ascending order of keys
	Assumption kv.Assumption // under which the changes lead to a match

	isReviewed bool // the changes may only replace the versions in Before
}

// Change is the change of one key.
type Change struct {
	Before record.Entry // zero if the key is created
	After  *Version
}

const (
	versionMemory = 160 // for an element of Match.versions, including the slice's spare capacity
	changeBytes   = 12  // size of an operation, in addition to its keys and value
)

// IsFolder reports whether a key only stands for a folder, as in Consul.
func IsFolder(key string, value []byte) bool { return len(value) == 0 && strings.HasSuffix(key, "/") }

// Add adds a key of the source, which may have any order. It copies value unless the store has it. It fails as soon as
// the differences from the store are too large.
func (m *Match) Add(key string, value []byte, store *kv.View) error {
	if err := m.Reserve(versionMemory); err != nil {
		return err
	}
	if now, exists := store.Get(key); exists && bytes.Equal(now.Value, value) {
		m.versions = append(m.versions, Version{Key: now.Key, Value: now.Value, Exists: true})
		return nil
	}

	v := Version{Key: key, Value: value, Exists: true}
	if err := m.count(&m.differ, &v); err != nil {
		return err
	}
	if err := m.Reserve(2 * (len(key) + len(value))); err != nil { // here, and in the encoded command
		return err
	}
	v.Value = bytes.Clone(value)
	m.versions = append(m.versions, v)
	return nil
}

// End checks the source after its last key.
func (m *Match) End() error {
	if !slices.ContainsFunc(m.versions, func(v Version) bool { return !m.skips(&v) }) {
		return &errs.Error{
			Err:    errs.BadRequest,
			Detail: "the source has no key without a lease under " + errs.Quote(m.Prefix),
			Hint:   "check the source and the prefix; to delete all keys under a prefix, use pontoon del --prefix",
		}
	}
	slices.SortFunc(m.versions, func(a, b Version) int { return strings.Compare(a.Key, b.Key) })
	for i := 1; i < len(m.versions); i++ {
		if key := m.versions[i].Key; key == m.versions[i-1].Key {
			return &errs.Error{Err: errs.BadRequest, Detail: "the source has " + errs.Quote(key) + " twice", Hint: "remove one"}
		}
	}
	return nil
}

func (m *Match) skips(v *Version) bool { return m.SkipFolders && IsFolder(v.Key, v.Value) }

// Plan compares the source with base, which must be the current revision of its state.
func (m *Match) Plan(base *kv.View) (*Difference, error) {
	span := record.Prefix(m.Prefix)
	if err := m.checkRevision(base.State()); err != nil {
		return nil, err
	}

	d := &Difference{
		Assumption: kv.Assumption{Span: span, Since: base.Revision(), Complete: m.Delete, Strict: m.IfRevision != 0},
		isReviewed: m.Guard.Revision != 0,
	}
	planner := Planner{Overwrite: true, Delete: m.Delete, Leases: true, CountsOnly: true}
	var size txnSize
	err := m.source(base)(func(v *Version) error {
		if err := m.Stop(); err != nil {
			return err
		}
		now, _ := base.Get(v.Key)
		switch {
		case !v.Exists && now.Lease != 0: // Delete spares the key
		case planner.Add(v, &now):
			d.Changes = append(d.Changes, Change{Before: now, After: v})
			if len(d.Changes) > m.reserved {
				m.reserved++
				if err := m.Reserve(opMemory); err != nil {
					return err
				}
			}
			return m.count(&size, v)
		default:
			d.Assumption.Kept = max(d.Assumption.Kept, now.ModRevision)
		}
		return nil
	})
	if err == nil && d.isReviewed {
		err = m.checkGuard(base.State().History(), d.Changes)
	}
	if err != nil {
		return nil, err
	}
	return d, m.checkLeases(d)
}

const reviewAgainHint = "review the differences again with pontoon diff, and use its last word"

// checkLeases returns an error if a change would replace a key with a lease.
func (m *Match) checkLeases(d *Difference) error {
	i := slices.IndexFunc(d.Changes, func(c Change) bool { return c.Before.Lease != 0 })
	if i < 0 || m.DryRun {
		return nil
	}
	failure := LeasedKeyError(d.Changes[i].Before.Key)
	if d.isReviewed {
		failure.Err = errs.Precondition
	}
	return failure
}

// LeasedKeyError returns the error for a key of the source that has a lease in the store.
func LeasedKeyError(key string) *errs.Error {
	return &errs.Error{
		Err:    errs.BadRequest,
		Detail: "cannot deploy " + errs.Quote(key) + ", because it has a lease or a TTL",
		Hint:   "make the key permanent with pontoon put, wait until it has expired, or remove it from the source",
	}
}

// source returns the versions that base is compared with. Unlike those of other sources, they stay valid.
func (m *Match) source(base *kv.View) Source {
	source := Source(func(visit func(*Version) error) error {
		for i := range m.versions {
			v := &m.versions[i]
			if m.skips(v) {
				if now, exists := base.Get(v.Key); !exists || len(now.Value) > 0 || now.Lease != 0 {
					continue
				}
			}
			if err := visit(v); err != nil {
				return err
			}
		}
		return nil
	})
	if m.Delete {
		return source.WithAbsent(base, Select(nil, []string{m.Prefix}, nil))
	}
	return source
}

// checkRevision returns errs.Precondition unless IfRevision is zero, or the history shows that no key without a lease
// has changed after that revision.
func (m *Match) checkRevision(s *kv.State) error {
	since := m.IfRevision
	if since == 0 {
		return nil
	}
	failure := &errs.Error{Err: errs.Precondition, Hint: reviewAgainHint}
	key, revision, found := s.Conflict(&kv.Assumption{Span: record.Prefix(m.Prefix), Since: since, Strict: true}, nil)
	switch {
	case since > s.Revision():
		failure.Detail = fmt.Sprintf("revision %d is not from this cluster, which is at revision %d", since, s.Revision())
	case !found:
		return nil
	case key == "":
		failure.Detail = fmt.Sprintf("cannot tell what has changed since revision %d, because the history only reaches "+
			"back to revision %d; %s", since, s.History().Compacted(), historyLossCauses)
	default:
		failure.Detail = m.describeChange(s.History(), key, revision, since)
	}
	return failure
}

// describeChange says that a key was changed at a revision after since. It names neither if they are hidden.
func (m *Match) describeChange(h history.History, key string, revision, since int64) string {
	if !m.ShowHidden && revision <= h.Hidden() {
		return fmt.Sprintf("a key under %s was changed after revision %d", errs.Quote(m.Prefix), since)
	}
	return fmt.Sprintf("%s was changed at revision %d, after revision %d", errs.Quote(key), revision, since)
}

// SubfoldersHint is the hint for api.ReasonTooManyWrites if restore cannot read the source. Only a client knows that.
const SubfoldersHint = "apply the subfolders one at a time"

// FewerKeysHint is the hint for a change that may be too large because of its deletes. It needs no room in the store.
const FewerKeysHint = SubfoldersHint + ", or first delete the unwanted keys with pontoon del --prefix"

// txnSize is the size of a transaction in bytes.
type txnSize int64

// count adds the operation for a version to size, and checks the limits.
func (m *Match) count(size *txnSize, v *Version) error {
	isFirst := *size == 0
	*size += txnSize(len(v.Key) + len(v.Value) + changeBytes)
	if !v.Exists {
		*size += txnSize(len(v.Key)) // for the end of its span
	}

	switch {
	case v.Exists && len(v.Key) > m.MaxKeyBytes:
		detail := fmt.Sprintf("the key %s has %d bytes; the limit is %d", errs.Quote(v.Key), len(v.Key), m.MaxKeyBytes)
		return &errs.Error{Err: errs.TooLarge, Detail: detail, Hint: "use a shorter name"}
	case int64(len(v.Value)) > m.MaxValueBytes:
		// own flags: this is a response to a client
		detail := fmt.Sprintf("the value of %s has %d bytes; the limit is %d (--max-value-bytes)",
			errs.Quote(v.Key), len(v.Value), m.MaxValueBytes)
		return &errs.Error{Err: errs.TooLarge, Detail: detail, Hint: "remove the key from the source, or raise the limit"}
	case int64(*size) > m.MaxBytes && !isFirst:
		detail := "the change is too large: one transaction is limited to " + humanize.IBytes(uint64(m.MaxBytes))
		if !v.Exists { // a restore deletes nothing
			return &errs.Error{Err: errs.TooLarge, Detail: detail, Hint: FewerKeysHint}
		}
		return &errs.Error{
			Err:    errs.WithReason(errs.TooLarge, api.ReasonTooManyWrites),
			Detail: detail,
			Hint:   SubfoldersHint + ", or load the file with pontoon restore, which is not atomic",
		}
	}
	return nil
}

// Command returns the command that applies all changes at one revision. It is a series of its own, so that the history
// never lists it together with another deploy, and its undo can tell it from an ordinary delete.
func (d *Difference) Command() kv.Command {
	txn := &kv.Txn{Then: make([]kv.TxnOp, len(d.Changes)), CountsOnly: true}
	for i, c := range d.Changes {
		txn.Then[i] = c.After.op()
		if d.isReviewed && !d.Assumption.Strict { // such an assumption lets the changes replace newer versions
			txn.If = append(txn.If, kv.Compare{Key: c.After.Key, Target: kv.TargetModRevision, Op: kv.Equal, Number: c.Before.ModRevision})
		}
	}
	return kv.Command{Op: kv.OpPlannedTxn, Txn: txn, Assumption: &d.Assumption, Series: rand.Uint64()}
}
