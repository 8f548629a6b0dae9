package history

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"unsafe"

	"pontoon/internal/data/record"
)

func TestHistoryTrimsBySize(t *testing.T) {
	s := newStore(DefaultLimits)
	s.put("a", strings.Repeat("v", 100))
	s.put("a", "") // its event counts 72 bytes and the previous record of 106 bytes
	if s.size != 72+178 {
		t.Errorf("%d bytes", s.size)
	}
	s.retention.Limits.Recent = 250
	s.Archive(s.data)
	if n := len(s.events); n != 2 {
		t.Errorf("%d events at the limit", n)
	}
	s.retention.Limits.Recent = 249
	s.Archive(s.data)
	if n := len(s.events); n != 1 {
		t.Errorf("%d events above the limit", n)
	}
}

// Each value must be in memory only once: the next record of an event is either the current entry,
// or the previous record of the key's following event.
func TestHistorySharesMemory(t *testing.T) {
	s := newStore(DefaultLimits)
	s.put("a", "1", "2", "3")
	restored, err := s.reload()
	if err != nil {
		t.Fatal(err)
	}
	for name, s := range map[string]*store{"grown": s, "restored": restored} {
		var last record.Record
		for _, e := range s.events {
			if e.prev != "" && unsafe.SliceData(e.prev.Bytes()) != unsafe.SliceData(last.Bytes()) {
				t.Errorf("%s: the event of revision %d has a copy of the value", name, e.revision)
			}
			last = e.next
		}
		if r := s.entries["a"]; unsafe.SliceData(r.Bytes()) != unsafe.SliceData(last.Bytes()) {
			t.Errorf("%s: the entry has a copy of the value", name)
		}
	}
}

// Archived events must be released soon, even if the slice has spare capacity.
func TestArchiveReleasesEvents(t *testing.T) {
	const limit = 80_000
	s := newStore(smallBlocks(limit))
	s.events = make([]event, 0, 10_000)
	for range 200 {
		s.put("large", strings.Repeat("v", limit/8))
		if s.trimmedSize > limit {
			t.Fatalf("%d bytes of archived events are still in memory", s.trimmedSize)
		}
	}
	if len(s.events) != 7 || s.size > limit || cap(s.events) > 100 {
		t.Errorf("%d events of %d bytes, capacity %d", len(s.events), s.size, cap(s.events))
	}
}

// A recorder and its clones must not write to the same spare capacity in the events slice.
func TestClonesAppendSeparately(t *testing.T) {
	base := newStore(DefaultLimits)
	base.events = make([]event, 0, 10)
	base.put("k", "v")
	stores := []*store{base}
	for range 2 {
		stores = append(stores, &store{Recorder: base.Clone(), entries: maps.Clone(base.entries), revision: 1})
	}
	for i, s := range stores {
		s.put(fmt.Sprint("of", i), "")
	}
	for i, s := range stores {
		if err := s.check(); err != nil || s.events[1].key() != fmt.Sprint("of", i) {
			t.Errorf("store %d has an event of key %q: %v", i, s.events[1].key(), err)
		}
	}
}

func TestRollback(t *testing.T) {
	s := newStore(DefaultLimits)
	s.put("k", "1")
	before := s.Clone()
	s.Add(s.entries["k"], record.None)

	s.Rollback()
	if err := s.Check(&before); err != nil || s.Finish(2, AuthorRoot) {
		t.Errorf("the change remains: %v", err)
	}
}

func TestClonesHaveTheirOwnArchiveAndTimes(t *testing.T) {
	base := newStore(Limits{Total: 1 << 20, Block: 1 << 20}) // archives every event at once
	base.archive.last.bases = make([]record.Record, 0, 10)
	base.timeline.marks = make([]mark, 0, 10)
	base.put("k", "v")
	clone := &store{Recorder: base.Clone(), entries: maps.Clone(base.entries), revision: base.revision}

	base.put("base", "")
	base.SetTime(base.revision, 100)
	clone.put("clone", "")
	clone.SetTime(clone.revision, 200)
	if err := base.check(); err != nil {
		t.Errorf("the clone has changed the original: %v", err)
	}
}

func TestCheckDetectsDamage(t *testing.T) {
	last := func(s *store) *event { return &s.events[len(s.events)-1] }
	for name, damage := range map[string]func(*store){
		"event hash":          func(s *store) { last(s).hash++ },
		"event sum":           func(s *store) { s.sum++ },
		"event size":          func(s *store) { s.size++ },
		"event revision":      func(s *store) { last(s).revision++ },
		"wrong next record":   func(s *store) { last(s).next = s.events[0].next },
		"missing first event": func(s *store) { s.events = s.events[1:] },
		"block hash":          func(s *store) { s.archive.sum++ },
		"archive size":        func(s *store) { s.archive.size++ },
		"block size":          func(s *store) { s.archive.last.eventBytes++ },
	} {
		s := full(t)
		damage(s)
		if s.check() == nil {
			t.Errorf("%s: not found", name)
		}
	}
}

func TestDigestCoversAllParts(t *testing.T) {
	seen := map[Digest]string{full(t).Digest(): "nothing"}
	for name, change := range map[string]func(*store){
		"history":           func(s *store) { s.remove(s.events[0].revision) },
		"times":             func(s *store) { s.SetTime(s.revision, 1) },
		"total limit":       func(s *store) { s.retention.Limits.Total++ },
		"recent limit":      func(s *store) { s.retention.Limits.Recent++ },
		"peak of a block":   func(s *store) { s.archive.last.peakData++ },
		"base record":       func(s *store) { s.archive.block(0).sum++ },
		"totals of a block": func(s *store) { s.archive.last.baseBytes++ },
		"event in a block":  func(s *store) { _, _ = s.archive.last.tailSum.Write([]byte{0}) },
	} {
		s := full(t)
		change(s)
		if other, dup := seen[s.Digest()]; dup {
			t.Errorf("%s and %s have the same digest", name, other)
		}
		seen[s.Digest()] = name
	}
}

func TestEncoderDetectsFlippedBits(t *testing.T) {
	s := full(t)
	var memory [][]byte
	for _, e := range s.events {
		memory = append(memory, e.prev.Bytes())
	}
	for i := range s.archive.len() {
		b := s.archive.block(i)
		memory = append(memory, b.tail.events)
		for _, r := range b.bases {
			memory = append(memory, r.Bytes())
		}
	}
	for _, b := range memory {
		for i := range b {
			b[i] ^= 1 << (i % 8)
			intact := s.intact()
			b[i] ^= 1 << (i % 8)
			if intact {
				t.Fatalf("flipped bit in byte %d of %q: not found", i, b)
			}
		}
	}
}
