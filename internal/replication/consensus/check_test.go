package consensus

import (
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/data/kv"
	"pontoon/internal/replication/storage"
)

// Each forwarded entry must be a normal entry with a batch that a follower could have proposed.
func TestCheckProposal(t *testing.T) {
	now := time.Now()
	limit := uint64(now.Add(maxClockError).UnixMilli())
	put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: "k"})
	valid := kv.AppendBatch(nil, 2, limit, 1, put)
	for name, x := range map[string]struct {
		typ      raftpb.EntryType
		data     []byte
		accepted bool
	}{
		"the highest incarnation":   {raftpb.EntryNormal, valid, true},
		"an impossible incarnation": {raftpb.EntryNormal, kv.AppendBatch(nil, 2, limit+1, 1, put), false},
		"the type of a change":      {raftpb.EntryConfChangeV2, valid, false},
	} {
		err := checkProposal([]*raftpb.Entry{{Data: valid}, {Type: x.typ.Enum(), Data: x.data}}, now)
		if (err == nil) != x.accepted {
			t.Errorf("an entry with %s: returned %v, want it to be accepted: %v", name, err, x.accepted)
		}
	}
}

// A snapshot file must belong to this cluster and match its message. After a known data loss, a snapshot is rejected
// only if its sender lacks entries that this member has.
func TestCheckSnapshot(t *testing.T) {
	type header = storage.SnapshotHeader
	n := newTestNode(t)
	own := header{Index: 10, Term: 2, Members: n.table()}
	foreign := *n.table()
	foreign.ClusterID++
	m := message(raftpb.MsgSnap, 2, 2)
	m.Snapshot = own.Raft()
	for name, x := range map[string]struct {
		file     header
		loss     *DataLoss
		accepted bool
	}{
		"a matching file":                           {own, nil, true},
		"another index":                             {header{Index: 11, Term: 2, Members: n.table()}, nil, false},
		"another cluster":                           {header{Index: 10, Term: 2, Members: &foreign}, nil, false},
		"the sender lacks our entries":              {own, &DataLoss{Leader: 2, Holder: 1}, false},
		"the sender lacks a third member's entries": {own, &DataLoss{Leader: 2, Holder: 3}, true},
		"a third member lacks our entries":          {own, &DataLoss{Leader: 3, Holder: 1}, true},
	} {
		n.status.Loss = x.loss
		n.Publish()
		if err := n.CheckSnapshot(m, x.file); (err == nil) != x.accepted {
			t.Errorf("%s: returned %v, want it to be accepted: %v", name, err, x.accepted)
		}
	}
}
