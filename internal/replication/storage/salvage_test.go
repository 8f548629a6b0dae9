package storage

import (
	"errors"
	"os"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// A salvaged log never contains replaced entries or a gap, and its hard state fits its entries.
func TestSalvageLog(t *testing.T) {
	type entries = []*raftpb.Entry
	for name, x := range map[string]struct {
		written    entries // with the hard state of term 3 and commit index 6
		unfinished entries // without a hard state
		want       entries // after the snapshot of entry 4 in term 2
		incomplete bool
	}{
		"replaced after the snapshot": {
			written: entries{entry(4, 2), entry(5, 2), entry(6, 2), entry(7, 2), entry(6, 3)},
			want:    entries{entry(5, 2), entry(6, 3)},
		},
		"replaced before the snapshot": {
			written: entries{entry(3, 1), entry(4, 2), entry(5, 2), entry(3, 3)},
		},
		"a gap before the snapshot": {
			written:    entries{entry(3, 2), entry(5, 2)},
			incomplete: true,
		},
		"a gap after the snapshot": {
			written:    entries{entry(4, 2), entry(5, 2), entry(7, 2)},
			want:       entries{entry(5, 2)},
			incomplete: true,
		},
		"a lost hard state": {
			written:    entries{entry(4, 2)},
			unfinished: entries{entry(5, 4)},
			want:       entries{entry(5, 4)},
		},
	} {
		d, _ := newTestDir(t, t.TempDir())
		d.mustSave(t, hardState(3, 0, 6), x.written...)
		must(t, d.wal.Save(&raftpb.HardState{}, x.unfinished))
		loaded := &Loaded{Snap: SnapshotHeader{Index: 4, Term: 2}}
		if err := d.salvageLog(loaded); (err != nil) != x.incomplete {
			t.Errorf("%s: salvageLog returned %v; want an error: %t", name, err, x.incomplete)
		}
		if !slices.EqualFunc(loaded.Entries, x.want, func(a, b *raftpb.Entry) bool { return proto.Equal(a, b) }) {
			t.Errorf("%s: the entries are %v, want %v", name, loaded.Entries, x.want)
		}
		if err := loaded.Check(d.LogDir()); err != nil {
			t.Errorf("%s: Check returned %v, want a log that raft accepts", name, err)
		}
	}
}

// Files whose owner is unknown are not salvaged, even if the member's ID is unknown too.
func TestSalvageNeedsOwner(t *testing.T) {
	d := openTestDir(t, writeLog(t, 3).dir)
	must(t, errors.Join(os.RemoveAll(d.LogDir()), os.Remove(d.markPath())))
	d.SetID(0)
	if _, err := d.Salvage(); !errors.Is(err, ErrRefused) {
		t.Errorf("Salvage returned %v, want ErrRefused", err)
	}
}
