package undo

import (
	"cmp"
	"math"
	"slices"

	"pontoon/api"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// This file finds the arguments for an undo when the user has selected only keys.

// LatestChange returns the latest revision up to the given one with a selected change, or 0 if there is none. created
// reports whether the first selected key of that revision was missing before the change. The key's create revision does
// not show this, because one transaction can delete a key and write it again.
func (l *Log) LatestChange(to int64) (latest int64, created bool, err error) {
	err = l.backward(Range{Last: to}, func(r *revision) bool {
		r.keep(l.selects)
		for first := range r.changes {
			latest = r.Number
			created = first.Created()
			return false
		}
		return true
	})
	return latest, created, err
}

// HasLaterValues reports whether the history has a later value for any selected key that is missing from base. A later
// value is one that was written after the given revision, without a lease. HasLaterValues reads the whole history
// unless it finds such a value.
func (l *Log) HasLaterValues(base *kv.View, since int64) (found bool, err error) {
	replacesLaterValue := func(c *history.KeyChange) bool {
		if !l.Keys.Has(c.Key) || c.Leased() {
			return false
		}
		if _, exists := base.Get(c.Key); exists {
			return false
		}
		before := c.Before().Entry()
		return before.ModRevision > since && before.Lease == 0
	}
	err = l.backward(Range{Last: base.Revision()}, func(r *revision) bool {
		found = r.has(replacesLaterValue)
		return !found
	})
	return found, err
}

// shownCandidates is how many of the largest candidates are listed, and how many of the newest.
const shownCandidates = 5

// Candidates are the rows that contain the latest delete of a selected key that is still missing.
type Candidates struct {
	Count int
	Shown []api.Action // the largest and the newest ones, newest first
	// Certain is set if the choice is unambiguous: the only candidate is a single revision, and is the latest change of
	// the selected keys, apart from keys with leases. Log.Before(Range) then undoes it.
	//
	// Being the only candidate is not enough. A row with several revisions may mix a mistake with the routine deletes of
	// a job queue. And if the keys have changed since, or that revision has also written some of them, the user may
	// mean those changes instead.
	Certain bool
	Log     *Log
	Range   Range
	// Leased has the missing keys that had a lease, without their values. Their deletes are not candidates.
	Leased Source
}

// Candidates returns the deletes that a user may want to undo in base. It reads the whole history.
func (l *Log) Candidates(base *kv.View) (Candidates, error) {
	deletes := *l
	deletes.NoPuts = true
	revisions, leased, err := deletes.latestDeletes(base)
	c := Candidates{Leased: leased.source()}
	if err != nil || len(revisions) == 0 {
		return c, err
	}

	g := grouper{log: &deletes, rowsLeft: math.MaxInt, marked: revisions, emit: c.add}
	if err := g.run(base.Revision()); err != nil {
		return c, err
	}
	if c.Count != 1 || c.Range.First != c.Range.Last {
		return c, nil
	}
	c.Certain, err = l.endsWithDeletes(c.Range.First, base.Revision())
	return c, err
}

// endsWithDeletes reports whether the deletes of revision first are the only selected changes from that revision to
// last, apart from those of keys with leases.
func (l *Log) endsWithDeletes(first, last int64) (only bool, err error) {
	only = true
	err = l.backward(Range{first, last}, func(r *revision) bool {
		r.keep(func(c *history.KeyChange) bool {
			isCandidate := r.Number == first && c.Deleted
			return l.selects(c) && !c.Leased() && !isCandidate
		})
		only = r.count == 0
		return only
	})
	return only, err
}

// latestDeletes finds the latest delete of each key that is missing in base. It returns the revisions of those that an
// undo can reverse, and the keys of the others.
func (l *Log) latestDeletes(base *kv.View) (revisions map[int64]bool, leased versionList, err error) {
	revisions = map[int64]bool{}
	seen := keySet{}
	err = l.backward(Range{Last: base.Revision()}, func(r *revision) bool {
		r.keep(l.selects)
		for c := range r.changes {
			hash := hashOf(c.Key)
			if _, exists := base.Get(c.Key); exists || seen[hash] {
				continue
			}
			seen[hash] = true
			if c.Leased() {
				leased.add(listed{record: record.New(&record.Entry{Key: c.Key, Lease: 1})}) // any lease will do
			} else {
				revisions[r.Number] = true
			}
		}
		return true
	})
	return revisions, leased, err
}

// add adds a row if it is a candidate.
func (c *Candidates) add(r *row) {
	if !r.marked {
		return
	}
	c.Count++
	c.Log = r.selection()
	c.Range = Range{r.FirstRevision, r.LastRevision}

	c.Shown = append(c.Shown, r.action())
	slices.SortFunc(c.Shown, newestFirst)
	if len(c.Shown) > 2*shownCandidates {
		older := c.Shown[shownCandidates:]
		slices.SortStableFunc(older, func(a, b api.Action) int { return cmp.Compare(b.Deleted, a.Deleted) })
		c.Shown = c.Shown[:2*shownCandidates]
		slices.SortFunc(c.Shown, newestFirst)
	}
}
