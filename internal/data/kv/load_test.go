package kv

import (
	"math/rand/v2"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// A loader keeps the latest changes for watches, but not all versions of a store that was never compacted.
func TestLoaderDropsOldVersions(t *testing.T) {
	const last = 40
	l := NewLoader(0)
	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, 1<<20)
	for revision := int64(2); revision <= last; revision++ {
		_, _ = random.Read(value) // it cannot fail
		entry := record.Entry{Key: "a", Value: value, CreateRevision: 2, ModRevision: revision, Version: revision - 1}
		if err := l.Add(&history.Event{Revision: revision, Entry: entry}); err != nil {
			t.Fatal(err)
		}
	}
	h := l.State(last).History()
	if kept := last - h.Compacted(); h.Bytes() > 32<<20 || kept < 16 {
		t.Errorf("the history has %d revisions in %d bytes", kept, h.Bytes())
	}
}
