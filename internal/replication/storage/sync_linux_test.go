package storage

import (
	"errors"
	"io"
	"os"
	"slices"
	"syscall"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// unsyncable turns syncs on, and returns a file that accepts writes but fails each sync with EINVAL.
func unsyncable(t *testing.T) *os.File {
	t.Helper()
	withSyncs(t)
	f, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

// The file "synced" is synced when the term or the vote changes, so that a member cannot forget a vote unnoticed. Other
// writes do not wait for a second sync.
func TestVoteSyncsMark(t *testing.T) {
	for name, x := range map[string]struct {
		hard *raftpb.HardState
		want error
	}{
		"a new term":     {hardState(2, 0, 1), syscall.EINVAL},
		"a vote":         {hardState(1, 1, 1), syscall.EINVAL},
		"a commit index": {hardState(1, 0, 2), nil},
	} {
		t.Run(name, func(t *testing.T) {
			d, _ := newTestDir(t, t.TempDir())
			must(t, d.markFile.Close())
			d.markFile = unsyncable(t)
			if err := d.Save(x.hard, []*raftpb.Entry{entry(2, 1)}); !errors.Is(err, x.want) {
				t.Errorf("Save returned %v, want %v", err, x.want)
			}
		})
	}
}

// A large file is synced in pieces, so that it does not stall the log, and a failed sync fails the write.
func TestSyncWriter(t *testing.T) {
	w := NewSyncWriter(unsyncable(t), io.Discard)
	half := make([]byte, syncEvery/2)
	var synced []bool
	for range 4 {
		_, err := w.Write(half)
		synced = append(synced, errors.Is(err, syscall.EINVAL))
	}
	if want := []bool{false, true, false, true}; !slices.Equal(synced, want) {
		t.Errorf("the writes synced the file: %v, want %v", synced, want)
	}
}
