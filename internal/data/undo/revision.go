package undo

import "pontoon/internal/data/history"

// revision is a revision of which only some changes count. It can have millions, so it needs only a byte for each.
type revision struct {
	*history.Revision
	count       int    // of the changes that are kept
	deletes     int    // how many of those are deletes
	first, last string // the keys of those, if there are any
	kept        []bool // by position; changes beyond its length have not been examined yet

	stop    func() error
	visited int   // changes of this revision and the ones before it, counted again in each pass
	err     error // from stop; once it is set, there are no more changes
}

// stopEvery is the number of changes between two calls of revision.stop.
const stopEvery = 4096

// load replaces r with a revision, and keeps all its changes. Call keep before you use the other fields.
func (r *revision) load(next *history.Revision) {
	r.Revision = next
	r.kept = r.kept[:0]
}

// numbered returns the changes that are kept, with their positions.
func (r *revision) numbered(yield func(int, *history.KeyChange) bool) {
	i := 0
	for c := range r.Changes {
		if i == len(r.kept) {
			r.kept = append(r.kept, true)
		}
		if r.err == nil && r.visited%stopEvery == 0 {
			r.err = r.stop()
		}
		r.visited++
		if r.err != nil || (r.kept[i] && !yield(i, c)) {
			return
		}
		i++
	}
}

// changes returns the changes that are kept, sorted by key. Each is valid only until the next one is returned.
func (r *revision) changes(yield func(*history.KeyChange) bool) {
	r.numbered(func(_ int, c *history.KeyChange) bool { return yield(c) })
}

// keep removes the changes for which f returns false.
func (r *revision) keep(f func(*history.KeyChange) bool) {
	r.count = 0
	r.deletes = 0
	for i, c := range r.numbered {
		if !f(c) {
			r.kept[i] = false
			continue
		}
		if r.count == 0 {
			r.first = c.Key
		}
		r.last = c.Key
		r.count++
		if c.Deleted {
			r.deletes++
		}
	}
}

// has reports whether f returns true for any change that is kept.
func (r *revision) has(f func(*history.KeyChange) bool) bool {
	for _, c := range r.numbered {
		if f(c) {
			return true
		}
	}
	return false
}
