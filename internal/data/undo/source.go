package undo

import (
	"fmt"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// Version is a key as it was before a mistake.
type Version struct {
	Key         string
	Value       []byte
	ModRevision int64 // zero if the key did not exist, or if the source does not say
	// ReplacedBy is the revision at which the mistake wrote the key, or zero if it deleted the key. If only a moment is
	// known, the mistake is assumed to be a delete.
	ReplacedBy int64
	Exists     bool
	Leased     bool
}

func versionOf(e *record.Entry) Version {
	return Version{Key: e.Key, Value: e.Value, ModRevision: e.ModRevision, Exists: true, Leased: e.Lease != 0}
}

// Source calls visit for each of its versions, in ascending order of keys, until visit fails. The Version is valid only
// during the call, but its Value must never change. A Source can be used only once.
type Source func(visit func(*Version) error) error

// FromView returns the selected keys of a view.
func FromView(v *kv.View, keys Selection) Source {
	return func(visit func(*Version) error) error {
		return keys.ascend(v, record.Span{}, func(e *record.Entry) error { return visit(new(versionOf(e))) })
	}
}

// Changed reads s, which has the versions of old, and returns those that base no longer has. It calls stop for each key,
// and fails if stop does.
func (s Source) Changed(old, base *kv.View, stop func() error) (Source, error) {
	var changed versionList
	err := s(func(v *Version) error {
		if now, _ := base.Get(v.Key); now.ModRevision != v.ModRevision {
			changed.add(listed{record: orMissing(old.Record(v.Key), v.Key)})
		}
		return stop()
	})
	return changed.source(), err
}

// InOrder returns s, but fails with errs.BadRequest if its keys are not ascending. It is for sources that clients send.
func (s Source) InOrder() Source {
	return func(visit func(*Version) error) error {
		previous := ""
		return s(func(v *Version) error {
			if v.Key <= previous {
				return fmt.Errorf("%w: the keys of a backup must be ascending, but %s follows %s",
					errs.BadRequest, errs.Quote(v.Key), errs.Quote(previous))
			}
			previous = v.Key
			return visit(v)
		})
	}
}

// WithAbsent extends s, which has all selected keys at one moment, with the selected keys in base that did not exist
// then.
func (s Source) WithAbsent(base *kv.View, keys Selection) Source {
	return func(visit func(*Version) error) error {
		absent := func(e *record.Entry) error { return visit(&Version{Key: e.Key}) }
		next := "" // the first key that has not been visited
		err := s(func(v *Version) error {
			if err := keys.ascend(base, record.Span{Start: next, End: v.Key}, absent); err != nil {
				return err
			}
			next = v.Key + "\x00"
			return visit(v)
		})
		if err != nil {
			return err
		}
		return keys.ascend(base, record.Span{Start: next}, absent)
	}
}
