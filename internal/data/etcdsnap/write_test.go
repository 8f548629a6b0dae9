package etcdsnap

import (
	"fmt"
	"io"
	"testing"

	"pontoon/internal/data/kv"
)

// A snapshot allocates memory for each page, but not for each entry, whether that is in the history or older.
func TestAllocationsOfSnapshot(t *testing.T) {
	const keys = 2000
	s := kv.NewClusterState()
	for i := range keys {
		s.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpPut, Key: fmt.Sprint("key", i)}}}, nil)
	}
	s.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpCompact, Revision: keys / 2}}}, nil)

	allocations := testing.AllocsPerRun(1, func() {
		f, err := New(s, false, func() error { return nil })
		if err == nil {
			err = f.Write(io.Discard)
		}
		if err != nil {
			t.Fatal(err)
		}
	})
	if allocations > keys/4 {
		t.Errorf("a snapshot of %d keys needs %v allocations", keys, allocations)
	}
}
