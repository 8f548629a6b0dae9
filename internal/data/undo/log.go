package undo

import (
	"pontoon/api"
	"pontoon/internal/data/history"
)

// Log is the part of a history that a client asks for.
type Log struct {
	History history.History
	// Readable reports whether the client may read a key. Other keys never affect the result, not even which revisions
	// form a row.
	Readable func(key string) bool
	Keys     Selection // empty for all keys

	NoPuts, NoDeletes bool

	// ListLeased makes Actions include all keys with leases, not only those that Keys names. An undo skips such keys,
	// and a busy lock would crowd out all other changes.
	ListLeased bool

	Stop func() error // called regularly; if it returns an error, the method fails
}

// Range is a range of revisions, including both ends.
type Range struct{ First, Last int64 }

// backward calls visit for each revision in a range, newest first, until it returns false. The revisions have only the
// changes that the client may read; those without any are skipped.
func (l *Log) backward(within Range, visit func(*revision) bool) error {
	r := revision{stop: l.Stop}
	for next := range l.History.Backward(within.Last) {
		if next.Number < within.First {
			break
		}
		r.load(next)
		r.keep(func(c *history.KeyChange) bool { return l.Readable(c.Key) })
		more := r.count == 0 || visit(&r)
		if r.err != nil || !more {
			break
		}
	}
	return r.err
}

// selects reports whether a change has a selected key and a selected type.
func (l *Log) selects(c *history.KeyChange) bool {
	if c.Deleted && l.NoDeletes || !c.Deleted && l.NoPuts {
		return false
	}
	return len(l.Keys) == 0 || l.Keys.Has(c.Key)
}

// Before returns a summary of the selected changes in a range, and their keys as they were before the first of these
// changes. With NoPuts, each key is as it was before its last delete instead. The summary is nil if there are no changes.
func (l *Log) Before(within Range) (*api.Action, Source, error) {
	var all summary
	old := oldVersions{keepLatest: l.NoPuts, index: map[string]int{}}
	err := l.backward(within, func(r *revision) bool {
		r.keep(l.selects)
		if r.count > 0 {
			isFirst := r.Number == within.First
			all.prepend(r, isFirst)
			old.goBack(r, isFirst)
		}
		return true
	})
	if err != nil || old.versions.Len() == 0 {
		return nil, new(versionList).source(), err
	}

	action := all.action()
	action.Undo = l.query(&action)
	return &action, old.versions.source(), nil
}

// BelongsTogether reports whether watchers rely on getting all keys of an action at once, so that they must not see a mix
// on the way back either. That applies to a single revision that wrote keys, and to one that is from a deploy or an undo,
// even if it only deleted keys. a may be nil.
func (l *Log) BelongsTogether(a *api.Action) bool {
	if a == nil || a.FirstRevision < a.LastRevision {
		return false
	}
	if a.Written > 0 {
		return true
	}
	for r := range l.History.Backward(a.LastRevision) {
		return r.Series != ""
	}
	return false
}

// query returns the query for /v1/undo that selects the changes of l in the revisions of an action.
func (l *Log) query(a *api.Action) string {
	q := l.Keys.query()
	q.Set("change", a.Change())
	switch {
	case l.NoPuts:
		q.Set("events", api.EventDelete)
	case l.NoDeletes:
		q.Set("events", api.EventPut)
	}
	return q.Encode()
}

// oldVersions collects the versions of keys before a range, from its last revision to its first.
type oldVersions struct {
	keepLatest bool // use the latest version of each key that had no lease
	versions   versionList
	index      map[string]int // positions in versions
}

// goBack records the versions before the changes of a revision. No key is looked up after the range's first revision,
// so its keys are not indexed, which saves most of the memory for a single huge delete.
func (o *oldVersions) goBack(r *revision, isFirst bool) {
	for c := range r.changes {
		v := listed{record: orMissing(c.Before(), c.Key)}
		if !c.Deleted {
			v.replacedBy = r.Number
		}
		at, changedAgain := o.index[c.Key]
		if !changedAgain {
			if !isFirst {
				o.index[c.Key] = o.versions.Len()
			}
			o.versions.add(v)
		} else if later := o.versions.at(at); !o.keepLatest || later.record.Entry().Lease != 0 {
			later.record = v.record
		}
	}
}
