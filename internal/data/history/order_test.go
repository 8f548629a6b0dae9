package history

import (
	"fmt"
	"runtime"
	"testing"

	"pontoon/internal/data/record"
)

// create creates the keys in one revision, in the given order.
func (s *store) create(keys ...string) {
	s.revision++
	for _, key := range keys {
		s.entries[key] = record.New(&record.Entry{Key: key, CreateRevision: s.revision, ModRevision: s.revision, Version: 1})
		s.Add(record.None, s.entries[key])
	}
	s.Finish(s.revision, AuthorRoot)
	s.Archive(s.data)
}

// Reading a huge revision in operation order does not allocate memory per event.
func TestHugeRevisionIsNotCopied(t *testing.T) {
	keys := []string{"z", "k050000+"}
	for i := range 100_000 {
		keys = append(keys, fmt.Sprintf("k%06d", i))
	}
	for name, limits := range map[string]Limits{"recent": DefaultLimits, "archived": smallBlocks(1000)} {
		s := newStore(limits)
		s.create(keys...)
		var changes Changes
		for changes = range s.read().Revisions(0, 1<<30) {
		}
		noValues := func(Event, int) (next, prev bool) { return false, false }
		for method, read := range map[string]func(func(Event) bool){
			"ScanByOperation":   func(f func(Event) bool) { s.read().ScanByOperation(0, []record.Span{{}}, noValues, f) },
			"EventsByOperation": changes.EventsByOperation(),
		} {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			inOrder := 0
			read(func(e Event) bool {
				if e.Entry.Key != keys[inOrder] {
					return false
				}
				inOrder++
				return true
			})
			runtime.ReadMemStats(&after)
			if allocated := after.TotalAlloc - before.TotalAlloc; inOrder != len(keys) || allocated > uint64(len(keys)) {
				t.Errorf("%s of %s events returned %d in order and allocated %d bytes, want %d and under 1 byte each",
					method, name, inOrder, allocated, len(keys))
			}
		}
	}
}

// A wrong order is detected like any other damage.
func TestDigestCoversOrder(t *testing.T) {
	for name, limits := range map[string]Limits{"recent": DefaultLimits, "archived": smallBlocks(1)} {
		ascending := newStore(limits)
		ascending.create("a", "b")
		descending := newStore(limits)
		descending.create("b", "a")
		if ascending.Digest() == descending.Digest() {
			t.Errorf("%s events in different orders have the same digest, want different ones", name)
		}
	}
}
