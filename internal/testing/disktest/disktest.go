// Package disktest inspects and damages the files of a member, for tests of package storage and of
// its users.
package disktest

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/data/kv"
)

// SmallSegments sets the size of the log's segments in bytes until the test ends. Normally it is 64
// MB. Tests that use it must not run in parallel.
func SmallSegments(t *testing.T, size int64) {
	old := wal.SegmentSizeBytes
	wal.SegmentSizeBytes = size
	t.Cleanup(func() { wal.SegmentSizeBytes = old })
}

// Apply applies a log entry to state, or fails the test.
func Apply(t *testing.T, state *kv.State, e *raftpb.Entry) {
	t.Helper()
	var b kv.Batch
	if err := kv.DecodeBatch(e.GetData(), &b); err != nil {
		t.Fatalf("entry %d: %v", e.GetIndex(), err)
	}
	state.Apply(e.GetIndex(), &b, nil)
}

// Copy copies a data directory, as a crash of the process would leave it, and returns the path of
// the copy.
func Copy(t *testing.T, dir string) string {
	t.Helper()
	to := filepath.Join(t.TempDir(), "image")
	if err := os.CopyFS(to, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	return to
}

// Segments returns the paths of the log's segments in dir, oldest first, without preallocated ones.
func Segments(t *testing.T, dir string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
	if err != nil || len(names) == 0 {
		t.Fatal(names, err)
	}
	slices.Sort(names)
	return names
}

// Used returns the content of a segment without the zeros at its end, which are preallocated space.
func Used(t *testing.T, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return bytes.TrimRight(b, "\x00")
}

// Rewrite replaces the content of a file with the result of f.
func Rewrite(t *testing.T, name string, f func([]byte) []byte) {
	t.Helper()
	b, err := os.ReadFile(name)
	if err == nil {
		err = os.WriteFile(name, f(b), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}
