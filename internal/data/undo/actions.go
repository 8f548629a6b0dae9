package undo

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

// Many clients change one key at a time: Kubernetes when it deletes a namespace, an import, or a loop in a shell
// script. A person thinks of that as one action. So revisions form a series, which is listed and undone as a whole, if
//
//   - they are similar (see pattern),
//   - the pauses between them are at most maxPause,
//   - no key is deleted before the series changes it again, because it would be unclear which value to bring back, and
//   - the series does not create a key and then change it again, because undoing a wrong value must not delete the key.
//
// Other revisions may lie between those of a series, because other clients keep writing.

const maxPause = 2 * time.Second

// pattern is what the revisions of a series have in common. It does not depend on the keys that a request selects, so a
// range of revisions identifies the same series in every request of a client.
type pattern struct {
	author        string
	folder        string // the first folder of all keys, such as "app/" or "/registry/", or empty if there is none
	puts, deletes bool
	severalKeys   bool // deleting a prefix is not part of deleting a single key just before
}

func patternOf(r *kv.Revision) pattern {
	p := pattern{author: r.Author, severalKeys: len(r.Changes) > 1}
	for i := range r.Changes {
		if r.Changes[i].Deleted {
			p.deletes = true
		} else {
			p.puts = true
		}
	}

	prefix := commonPrefix(r.Changes[0].Key, r.Changes[len(r.Changes)-1].Key) // the keys are sorted
	name := strings.TrimLeft(prefix, "/")
	if i := strings.IndexByte(name, '/'); i >= 0 {
		p.folder = prefix[:len(prefix)-len(name)+i+1]
	}
	return p
}

func commonPrefix(a, b string) string {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return a[:n]
}

// Range identifies an action by its first and last revision.
type Range struct{ First, Last int64 }

// Log is the part of a history that a client asks for.
type Log struct {
	History kv.History
	// Readable reports whether the client may read a key. Other keys affect no result, not even which revisions form a
	// series.
	Readable func(key string) bool
	Wanted   func(*kv.KeyChange) bool
	Stop     func() error // called for each revision; if it returns an error, the method fails
}

// read returns the pattern and the wanted changes of r. It removes the other changes from r. The pattern is zero if the
// client may read none of the keys.
func (l *Log) read(r *kv.Revision) (pattern, []kv.KeyChange) {
	r.Changes = keep(r.Changes, func(c *kv.KeyChange) bool { return l.Readable(c.Key) })
	if len(r.Changes) == 0 {
		return pattern{}, nil
	}
	p := patternOf(r)
	return p, keep(r.Changes, l.Wanted)
}

// keep removes the changes for which f returns false, in place.
func keep(changes []kv.KeyChange, f func(*kv.KeyChange) bool) []kv.KeyChange {
	kept := changes[:0]
	for i := range changes {
		if f(&changes[i]) {
			kept = append(kept, changes[i])
		}
	}
	return kept
}

// Actions returns the latest actions up to a revision, at most limit of them, in descending order of their last
// revisions.
func (l *Log) Actions(to int64, limit int) ([]api.Action, error) {
	var all []*series
	var extendedAt time.Time // the time of the revision that was last added to any series
	open := map[pattern]*series{}
	for r := range l.History.Backward(to) {
		if err := l.Stop(); err != nil {
			return nil, err
		}
		at := l.History.Time(r.Number)
		if len(all) == limit && !isClose(at, extendedAt) {
			break // no series can begin earlier
		}

		p, changes := l.read(r)
		if len(changes) == 0 {
			continue
		}
		if p.deletes {
			maps.DeleteFunc(open, func(_ pattern, s *series) bool { return isClose(at, s.Time) && s.followsDelete(changes) })
		}
		s := open[p]
		if s == nil || !isClose(at, s.Time) || s.followsCreation(changes) {
			delete(open, p)
			if len(all) == limit {
				continue
			}
			s = &series{}
			open[p] = s
			all = append(all, s)
		}
		s.prepend(r, changes, at)
		extendedAt = at
	}

	actions := make([]api.Action, len(all))
	for i, s := range all {
		actions[i] = s.action()
	}
	return actions, nil
}

// isClose reports whether two times are known, and at most maxPause apart.
func isClose(a, b time.Time) bool {
	return !a.IsZero() && !b.IsZero() && a.Sub(b).Abs() <= maxPause
}

// Restorable returns a log with only the deletes that an undo can reverse. Keys with leases are never brought back, so
// it omits the expiry of a lease and the release of a lock.
func (l *Log) Restorable() *Log {
	deletes := *l
	deletes.Wanted = func(c *kv.KeyChange) bool {
		if !c.Deleted || !l.Wanted(c) {
			return false
		}
		before, _ := c.Before()
		return before.Lease == 0
	}
	return &deletes
}

// LatestDelete returns the latest action with restorable deletes, and whether there is one.
func (l *Log) LatestDelete(to int64) (Range, bool, error) {
	actions, err := l.Restorable().Actions(to, 1)
	if err != nil || len(actions) == 0 {
		return Range{}, false, err
	}
	return Range{actions[0].FirstRevision, actions[0].LastRevision}, true, nil
}

// Before returns the action that consists of revision r.First and the similar revisions up to r.Last, and its keys as
// they were before it. The action is nil if it has no wanted changes.
func (l *Log) Before(r Range) (*api.Action, Source, error) {
	var s series
	var old oldVersions
	similar := l.patternAt(r.First)
	for revision := range l.History.Backward(r.Last) {
		if revision.Number < r.First {
			break
		}
		if err := l.Stop(); err != nil {
			return nil, nil, err
		}
		p, changes := l.read(revision)
		if p == similar {
			s.prepend(revision, changes, l.History.Time(revision.Number))
			old.goBack(changes, revision.Number, revision.Number == r.First)
		}
	}

	if len(old.versions) == 0 {
		return nil, fromSlice(nil), nil
	}
	slices.SortFunc(old.versions, func(a, b Version) int { return strings.Compare(a.Key, b.Key) })
	return new(s.action()), fromSlice(old.versions), nil
}

// MayStartEarlier reports whether the history may have dropped the first revisions of a series.
func (l *Log) MayStartEarlier(a *api.Action) bool {
	lastDropped := l.History.Time(l.History.Compacted())
	return a.FirstRevision < a.LastRevision && isClose(lastDropped, a.Time)
}

// patternAt returns the pattern of a revision, or the zero pattern if the history does not have it.
func (l *Log) patternAt(revision int64) (p pattern) {
	for r := range l.History.Backward(revision) {
		if r.Number == revision {
			p, _ = l.read(r)
		}
		break
	}
	return p
}

// oldVersions collects the versions of keys before an action, from its last revision to its first.
type oldVersions struct {
	versions []Version
	index    map[string]int // positions in versions
}

// goBack records the versions before the changes of a revision. No key is looked up after the action's first revision,
// so its keys are not indexed. That halves the memory for a single huge delete.
func (o *oldVersions) goBack(changes []kv.KeyChange, revision int64, isFirst bool) {
	if o.index == nil {
		o.index = map[string]int{}
		o.versions = make([]Version, 0, len(changes))
	}
	for i := range changes {
		v := versionBefore(&changes[i], revision)
		if at, changedAgain := o.index[v.Key]; changedAgain {
			v.ReplacedBy = o.versions[at].ReplacedBy
			o.versions[at] = v
			continue
		}
		if !isFirst {
			o.index[v.Key] = len(o.versions)
		}
		o.versions = append(o.versions, v)
	}
}

// versionBefore returns the version that a change at the given revision replaced or deleted.
func versionBefore(c *kv.KeyChange, revision int64) Version {
	v := Version{Key: c.Key}
	if before, existed := c.Before(); existed {
		v = versionOf(&before)
	}
	if !c.Deleted {
		v.ReplacedBy = revision
	}
	return v
}

// series collects the revisions of an action, from the last one to the first.
type series struct {
	api.Action
	keys   map[uint64]bool // hashes of its keys
	prefix string          // of all its keys
}

// followsDelete reports whether the changes of an earlier revision delete a key of the series.
func (s *series) followsDelete(changes []kv.KeyChange) bool {
	return slices.ContainsFunc(changes, func(c kv.KeyChange) bool { return c.Deleted && s.has(c.Key) })
}

// followsCreation reports whether the changes of an earlier revision create a key of the series.
func (s *series) followsCreation(changes []kv.KeyChange) bool {
	return slices.ContainsFunc(changes, func(c kv.KeyChange) bool { return s.has(c.Key) && c.Created() })
}

func (s *series) has(key string) bool { return s.keys[xxhash.Sum64String(key)] }

// prepend adds the wanted changes of an earlier revision.
func (s *series) prepend(r *kv.Revision, changes []kv.KeyChange, at time.Time) {
	if len(changes) == 0 {
		return
	}
	if s.keys == nil {
		s.keys = map[uint64]bool{}
		s.prefix = changes[0].Key
		s.LastRevision = r.Number
		s.LastTime = at
		s.By = r.Author
	}
	s.FirstRevision = r.Number
	s.Time = at

	for _, c := range changes {
		hash := xxhash.Sum64String(c.Key)
		if s.keys[hash] {
			continue
		}
		s.keys[hash] = true
		s.prefix = commonPrefix(s.prefix, c.Key)
		if c.Deleted {
			s.Deleted++
		} else {
			s.Written++
		}
	}
}

// maxShownBytes limits the key or prefix of an action.
const maxShownBytes = 256

// action returns the series as clients see it.
func (s *series) action() api.Action {
	a := s.Action
	if a.By == kv.AuthorExpiry {
		a.By = ""
		a.Expired = true
	}

	name := strings.Clone(s.prefix[:min(len(s.prefix), maxShownBytes)])
	if len(s.keys) == 1 && name == s.prefix {
		a.Key = name
		return a
	}
	if i := strings.LastIndexByte(name, '/'); i >= 0 {
		name = name[:i+1] // a folder is easier to recognize than a part of a name
	}
	a.Prefix = name
	return a
}
