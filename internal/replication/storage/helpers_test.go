package storage

import (
	"errors"
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
)

var quietLog = zap.NewNop()

func testURL(id uint64) string { return fmt.Sprintf("http://10.0.0.1:%d", 1000+id) }

func singleMember() *membership.Table {
	return membership.New("x", []membership.ClusterEntry{{ID: 1, URL: testURL(1)}}, nil)
}

func threeMembers() *membership.Table {
	peers := []membership.ClusterEntry{{ID: 1, URL: testURL(1)}, {ID: 2, URL: testURL(2)}, {ID: 3, URL: testURL(3)}}
	return membership.New("x", peers, nil)
}

func hardState(term, vote, commit uint64) *raftpb.HardState {
	return &raftpb.HardState{Term: new(term), Vote: new(vote), Commit: new(commit)}
}

func entry(index, term uint64) *raftpb.Entry {
	return &raftpb.Entry{Type: raftpb.EntryNormal.Enum(), Index: new(index), Term: new(term), Data: testBatch("k", "v")}
}

func testBatch(key, value string) []byte {
	put := &kv.Command{Op: kv.OpPut, Key: key, Value: []byte(value)}
	return kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, put))
}

func openTestDir(t *testing.T, dir string) *Store {
	t.Helper()
	d, err := Open(dir, 1, 2, quietLog)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	return d
}

// newTestDir creates the data directory of a new member that is the only one of its cluster.
func newTestDir(t *testing.T, dir string) (*Store, *Loaded) {
	t.Helper()
	d := openTestDir(t, dir)
	if err := d.Bootstrap(1, singleMember(), kv.NewStore()); err != nil {
		t.Fatal(err)
	}
	return d, d.mustLoad(t)
}

func (d *Store) mustLoad(t *testing.T) *Loaded {
	t.Helper()
	r, err := d.Load()
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func (d *Store) mustSave(t *testing.T, hs *raftpb.HardState, ents ...*raftpb.Entry) {
	t.Helper()
	if err := d.Save(hs, ents); err != nil {
		t.Fatal(err)
	}
}

// mustSnapshot writes a snapshot and records it in the log.
func (d *Store) mustSnapshot(t *testing.T, h SnapshotHeader, state *kv.State) {
	t.Helper()
	if err := errors.Join(second(d.WriteSnapshot(h, state)), d.SaveSnapshot(h.Raft().Metadata)); err != nil {
		t.Fatal(err)
	}
}

// mustPurge deletes old snapshots and the released part of the log, as a member does after each
// snapshot.
func (d *Store) mustPurge(t *testing.T) {
	t.Helper()
	if oldest := d.OldestSnapshot(); oldest > 0 {
		if err := errors.Join(d.Release(oldest), d.Purge(oldest)); err != nil {
			t.Fatal(err)
		}
	}
}

func (d *Store) mustClose(t *testing.T) {
	t.Helper()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}

// changeEntry returns the log entry of a membership change.
func changeEntry(t *testing.T, index, term uint64, op membership.Op, m membership.Member) *raftpb.Entry {
	t.Helper()
	cc, err := membership.EncodeChange(membership.TableChange{Version: membership.ChangeVersion, Op: op, Member: m})
	if err != nil {
		t.Fatal(err)
	}
	data, err := proto.Marshal(cc)
	if err != nil {
		t.Fatal(err)
	}
	return &raftpb.Entry{Type: raftpb.EntryConfChangeV2.Enum(), Term: new(term), Index: new(index), Data: data}
}
