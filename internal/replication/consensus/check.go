package consensus

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/storage"
)

// maxClockError is how far the clock of a member may be ahead. An incarnation is derived from the member's clock at its
// start, and the state machine skips batches whose incarnation is lower than the member's latest one. If a batch with
// an incarnation near the maximum were committed, all later batches of that member would be skipped as old.
const maxClockError = 100 * 365 * 24 * time.Hour

var batches = sync.Pool{New: func() any { return new(kv.Batch) }}

// Check returns an error for a message that no healthy member sends. It may be called by any goroutine. Step has the
// checks that need raft's state. header reads the header of the snapshot file that a message refers to.
func (c *core) Check(m *raftpb.Message, header func(index uint64) (storage.SnapshotHeader, error)) error {
	status := c.RaftStatus.Load()
	if err := messages.Check(m, c.Config.ID, status.Term); err != nil {
		return err
	}
	switch {
	case status.Members.IsRemoved(m.GetFrom()):
		return fmt.Errorf("message from member %d, which was removed", m.GetFrom())
	case m.GetType() == raftpb.MsgProp:
		return checkProposal(m.GetEntries(), c.Now())
	case m.GetType() == raftpb.MsgSnap:
		h, err := header(m.GetSnapshot().GetMetadata().GetIndex())
		if err != nil {
			return err
		}
		return c.CheckSnapshot(m, h)
	}
	return nil
}

// checkProposal returns an error for entries that no member proposes to a leader. A committed entry that cannot be
// applied would stop every member.
func checkProposal(ents []*raftpb.Entry, now time.Time) error {
	if len(ents) == 0 {
		return errors.New("proposal without entries")
	}
	for _, e := range ents {
		if e == nil {
			return errors.New("nil entry")
		}
		if e.GetType() != raftpb.EntryNormal { // only a leader proposes membership changes
			return fmt.Errorf("proposal of type %v", e.GetType())
		}
		if err := checkBatch(e.GetData(), now); err != nil {
			return err
		}
	}
	return nil
}

func checkBatch(data []byte, now time.Time) error {
	b := batches.Get().(*kv.Batch)
	defer batches.Put(b)
	if err := kv.DecodeBatch(data, b); err != nil {
		return err
	}
	// Clock advances, and other batches that belong to no member, are never forwarded: only a leader proposes them.
	advancesClock := !leaseclock.Allows(b, 0) // no clock advance is valid in term 0
	if b.Member == 0 || advancesClock {
		return errors.New("a proposal that only a leader makes")
	}
	if b.Incarnation > uint64(now.Add(maxClockError).UnixMilli()) {
		return fmt.Errorf("a proposal of incarnation %d", b.Incarnation)
	}
	return nil
}

// CheckSnapshot compares the message of a snapshot with the header of its file. It may be called by any goroutine. The
// file itself is verified while it is received.
//
// The two must agree, because raft takes the index, the term and its configuration from the message, whereas this
// member takes the member table and the data from the file. Otherwise, raft would count other voters than the table
// has.
func (c *core) CheckSnapshot(m *raftpb.Message, h storage.SnapshotHeader) error {
	status := c.RaftStatus.Load()
	if loss := status.Loss; loss != nil && loss.Leader == m.GetFrom() && loss.Holder == c.Config.ID {
		return loss // the snapshot would replace entries of which this member may have the only copy
	}
	if h.Members.ClusterID != status.Members.ClusterID {
		return errors.New("snapshot file of another cluster")
	}

	meta := m.GetSnapshot().GetMetadata()
	sameEntry := h.Index == meta.GetIndex() && h.Term == meta.GetTerm()
	sameMembers := membership.SameConfState(membership.ConfState(h.Members), meta.GetConfState())
	if !sameEntry || !sameMembers {
		return errors.New("snapshot file and message disagree")
	}
	return nil
}
