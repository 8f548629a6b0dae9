package history

import (
	"errors"
	"fmt"
	"slices"

	"pontoon/internal/data/record"
)

// Recorder is the writable side of the history. It is not safe for concurrent use.
type Recorder struct {
	contents
	pending pending // the changes for the next revision
}

// NewRecorder returns a recorder without events.
func NewRecorder(from Retention) Recorder {
	return Recorder{contents: contents{index: new(keyIndex[*event]), retention: from}}
}

// History returns a read-only view of the finished revisions in constant time. revision is the store's current
// revision, and data is its data size.
func (r *Recorder) History(revision, data int64) History {
	return History{contents: r.contents, revision: revision, data: data}
}

// Add adds a change to the next revision: next has replaced prev. One of them can be record.None. The order of the
// calls is recorded (see Event.Order), so it must be the same on all members.
func (r *Recorder) Add(prev, next record.Record) {
	r.pending.add(change{event: event{prev: prev, next: next}})
}

// AddDeletes is like Add for each of the records, which must be in key order. It keeps the slice, and needs no other
// memory for them. data is the argument for the next call of Archive.
func (r *Recorder) AddDeletes(deleted []record.Record, data int64) {
	r.pending.add(change{event: event{prev: deleted[0]}, following: deleted[1:]})
	r.pending.data = data
}

// Finish turns the added changes into the events of a revision, and reports whether there were any changes. If a key
// was changed several times, only the net effect remains, at the position of the last change. Revisions must increase.
//
// The list of events needs more memory for a small key than the store does, so it cannot hold a delete of all keys. As
// soon as such a revision exceeds Limits.Recent by itself, Archive is certain to move all of it, so Finish adds the
// rest straight to the archive. The result must be the same, byte for byte, as if Archive had moved it, because a
// member whose build lacks this shortcut must get the same checksums.
func (r *Recorder) Finish(revision int64, author string) bool {
	p := &r.pending
	if len(p.changes) == 0 {
		return false
	}
	r.grow(len(p.changes))

	size := int64(0)
	last := &r.archive.last
	for e := range p.merged {
		e.revision = revision
		e.author = author
		e.format12 = r.format12
		if r.format12 {
			e.order = 0
		}
		if last.skipKeys {
			last.add(&e)
			continue
		}

		r.append(e)
		size += e.size()
		if p.following > 0 && size > r.retention.Limits.Recent {
			r.archiveExcess(p.data)
			last.bases = slices.Grow(last.bases, len(p.changes)+p.following)
			// A revision changes each key only once, so its remaining keys need not be added to the block's map of
			// keys, which would take much memory. The flag also sends the remaining events straight to the block.
			last.skipKeys = true
		}
	}
	if last.skipKeys {
		last.skipKeys = false
		// The map lacks the keys that were skipped, so the next event must derive it again. Otherwise, one of those
		// keys would get a second number.
		last.keys = nil
	}
	p.reset()
	return true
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

// Rollback discards the changes since the last call of Finish.
func (r *Recorder) Rollback() { r.pending.reset() }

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
//
// It does not read the events, so it does not show that a memory error has changed one since. An Encoder hashes what it
// actually reads, and a difference between the two digests reveals such an error.
func (r *Recorder) Digest() Digest {
	return Digest{Recent: r.sum, Archive: r.archive.hash(), Limits: r.retention.Limits.hash(), Times: r.timeline.sum}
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
	case len(r.pending.changes) > 0:
		return errors.New("a revision was not finished")
	}
	return nil
}
