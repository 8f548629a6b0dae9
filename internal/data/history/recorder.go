package history

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"pontoon/internal/data/record"
)

// Recorder is the writable side of the history. It is not safe for concurrent use.
type Recorder struct {
	contents
	changes []event // the changes for the next revision; Finish moves them to events
}

// NewRecorder returns a recorder without events.
func NewRecorder(from Retention) Recorder {
	return Recorder{contents: contents{
		index:            new(keyIndex[*event]),
		compacted:        from.Compacted,
		oldest:           from.Oldest,
		limits:           from.Limits,
		shortened:        from.Shortened,
		shortenedForDisk: from.ShortenedForDisk,
	}}
}

// History returns a read-only view of the finished revisions in constant time. revision is the store's current
// revision, and data is its data size.
func (r *Recorder) History(revision, data int64) History {
	return History{contents: r.contents, revision: revision, data: data}
}

// Add adds a change to the next revision: next has replaced prev. One of them can be record.None. The order of the
// calls is recorded (see Event.Order), so it must be the same on all members.
func (r *Recorder) Add(prev, next record.Record) {
	r.changes = append(r.changes, event{prev: prev, next: next})
}

// Expect makes room for n more calls of Add, which would otherwise copy a large revision several times.
func (r *Recorder) Expect(n int) { r.changes = slices.Grow(r.changes, n) }

// Finish turns the added changes into the events of a revision, and reports whether there were any changes. If a key
// was changed several times, only the net effect remains, at the position of the last change. Revisions must increase.
func (r *Recorder) Finish(revision int64, author string) bool {
	if len(r.changes) == 0 {
		return false
	}

	// The sort is stable, so the changes of each key remain in the order in which they were made.
	if len(r.changes) > 1 {
		if !r.format12 {
			setOrder(r.changes)
		}
		slices.SortStableFunc(r.changes, func(a, b event) int { return strings.Compare(a.key(), b.key()) })
	}
	r.grow(len(r.changes))
	for rest := r.changes; len(rest) > 0; {
		var e event
		e, rest = mergeFirstKey(rest)
		// Both records are absent if the key was created and deleted in one revision.
		if e.prev != record.None || e.next != record.None {
			e.revision = revision
			e.author = author
			r.append(e)
		}
	}

	clear(r.changes) // so that the reused slice does not keep the records in memory
	r.changes = r.changes[:0]
	if cap(r.changes) > maxReusedChanges {
		r.changes = nil
	}
	return true
}

// maxReusedChanges keeps a huge delete from leaving a huge buffer behind.
const maxReusedChanges = 1 << 14

// mergeFirstKey merges the changes of the first key into one event, and returns the changes of the other keys.
func mergeFirstKey(changes []event) (merged event, rest []event) {
	merged, rest = changes[0], changes[1:]
	key := merged.key()
	for len(rest) > 0 && rest[0].key() == key {
		merged.next = rest[0].next
		merged.order = rest[0].order
		rest = rest[1:]
	}
	return merged, rest
}

// grow makes room for n more events.
func (r *Recorder) grow(n int) {
	if len(r.events)+n > cap(r.events) {
		r.events = slices.Grow(r.events, n)
		r.trimmedSize = 0 // only the remaining events were copied
		r.index = new(keyIndex[*event])
	}
}

func (r *Recorder) append(e event) {
	r.grow(1)
	e.format12 = r.format12
	e.hash = e.checksum()
	r.events = append(r.events, e)
	r.size += e.size()
	r.sum += e.hash
}

// Rollback discards all changes after a revision, finished or not. Only Add and Finish may have changed r since that
// revision. A History or clone that contains the discarded changes must not be used again.
func (r *Recorder) Rollback(revision int64) {
	r.changes = nil
	r.index = new(keyIndex[*event])
	for i, e := range slices.Backward(r.events) {
		if e.revision <= revision {
			break
		}
		r.size -= e.size()
		r.sum -= e.hash
		r.events[i] = event{} // frees its records
		r.events = r.events[:i]
	}
}

// Clone returns an independent copy of the finished revisions in constant time. The clone shares r's events until it
// adds one of its own.
func (r *Recorder) Clone() Recorder {
	c := Recorder{contents: r.contents}
	c.events = slices.Clip(r.events)
	c.archive = r.archive.clone()
	c.timeline.marks = slices.Clip(r.timeline.marks)
	return c
}

// CloneAfter returns a clone in which only the events after a revision may be read. It does not keep the earlier blocks
// of the archive in memory.
func (r *Recorder) CloneAfter(revision int64) Recorder {
	c := r.Clone()
	c.archive.drop(revision)
	return c
}

// Digest contains a hash of each part of the history. Replicas with the same history have the same Digest.
type Digest struct{ Recent, Archive, Limits, Times uint64 }

// Digest returns the hashes that the parts had when they were added, in constant time.
func (r *Recorder) Digest() Digest {
	return Digest{Recent: r.sum, Archive: r.archive.hash(), Limits: r.limits.hash(), Times: r.timeline.sum}
}

// Check verifies the values that snapshots omit. It compares r with the result of encoding and decoding it.
func (r *Recorder) Check(decoded *Recorder) error {
	switch {
	case r.size != decoded.size:
		return fmt.Errorf("bytes of history: got %d, expected %d", r.size, decoded.size)
	case !slices.Equal(r.archive.derived(), decoded.archive.derived()):
		return fmt.Errorf("archive: got %v, expected %v", r.archive.derived(), decoded.archive.derived())
	case !slices.Equal(r.events, decoded.events):
		return errors.New("the history does not match the entries")
	case len(r.changes) > 0:
		return errors.New("a revision was not finished")
	}
	return nil
}
