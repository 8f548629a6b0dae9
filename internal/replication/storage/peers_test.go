package storage

import (
	"errors"
	"slices"
	"testing"

	"pontoon/internal/base/membership"
)

// The peers are written only if they have changed, so that a restart needs no disk space for them.
func TestRecordPeers(t *testing.T) {
	d := &Store{Dir: t.TempDir()}
	peers := []membership.ClusterEntry{{ID: 1, URL: testURL(1)}, {ID: 2, URL: testURL(2)}}
	must(t, d.RecordPeers(peers))
	createFile(t, d.Dir, "peers.tmp/x", 0) // all further writes fail
	must(t, d.RecordPeers(peers))
	if err := d.RecordPeers(peers[:1]); !errors.Is(err, ErrDisk) {
		t.Errorf("recording other peers returned %v, want ErrDisk", err)
	}
	if got := ReadPeers(d.Dir); !slices.Equal(got, peers) {
		t.Errorf("the peers are %v, want %v", got, peers)
	}
}
