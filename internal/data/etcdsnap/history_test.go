//go:build long

package etcdsnap

import (
	"testing"

	"pontoon/internal/data/kv"
)

// A file can have more changes than the list of recent events. It is not compacted if the original is not.
func TestLongHistory(t *testing.T) {
	old := kv.NewClusterState()
	for range 120_000 {
		old.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpPut, Key: "key"}}}, nil)
	}
	s, err := Read(write(t, old), Limits{})
	if err != nil {
		t.Fatal(err)
	}
	if from := s.History().Compacted(); from != 0 || s.Revision() != old.Revision() {
		t.Errorf("the history has the revisions %d to %d", from, s.Revision())
	}
}
