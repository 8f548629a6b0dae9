package membership

import (
	"encoding/json"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
)

// This file converts changes of the member table to changes of raft's configuration, and the
// table to the list of voters and learners.

// EncodeChange returns the raft configuration change for c. Only one member changes at a time, so joint
// consensus is not needed (Ongaro's thesis on raft, section 4.1).
func EncodeChange(c TableChange) (*raftpb.ConfChangeV2, error) {
	kind := raftpb.ConfChangeUpdateNode
	switch {
	case c.Op == OpAdd && c.Member.Learner:
		kind = raftpb.ConfChangeAddLearnerNode
	case c.Op == OpAdd, c.Op == OpPromote:
		kind = raftpb.ConfChangeAddNode
	case c.Op == OpRemove:
		kind = raftpb.ConfChangeRemoveNode
	}
	encoded, err := json.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode membership change: %w", err)
	}
	return &raftpb.ConfChangeV2{
		Transition: raftpb.ConfChangeTransitionAuto.Enum(),
		Changes:    []*raftpb.ConfChangeSingle{{Type: kind.Enum(), NodeId: new(c.Member.ID)}},
		Context:    encoded,
	}, nil
}

// RaftChanges returns what raft applies for cc, which encodes c. A replacement consists of two changes, of which only the
// first affects the voters.
func RaftChanges(c TableChange, cc *raftpb.ConfChangeV2) []*raftpb.ConfChangeV2 {
	if c.Op != OpRemove || c.Successor == nil {
		return []*raftpb.ConfChangeV2{cc}
	}
	add := &raftpb.ConfChangeSingle{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: new(c.Successor.ID)}
	return []*raftpb.ConfChangeV2{cc, {Changes: []*raftpb.ConfChangeSingle{add}}}
}

// DecodeChange returns the change that EncodeChange has encoded. It rejects everything else, so that raft's
// configuration and the table cannot differ.
func DecodeChange(cc *raftpb.ConfChangeV2) (TableChange, error) {
	var c TableChange
	if err := json.Unmarshal(cc.GetContext(), &c); err != nil {
		return c, fmt.Errorf("%w: membership change: %v", errs.BadRequest, err)
	}
	want, err := EncodeChange(c)
	if err != nil {
		return c, err
	}
	if !isSameChange(cc, want.Changes[0]) {
		return c, fmt.Errorf("%w: inconsistent membership change", errs.BadRequest)
	}
	return c, nil
}

// isSameChange reports whether cc consists of exactly the change in want, without joint consensus.
func isSameChange(cc *raftpb.ConfChangeV2, want *raftpb.ConfChangeSingle) bool {
	if len(cc.Changes) != 1 || cc.GetTransition() != raftpb.ConfChangeTransitionAuto {
		return false
	}
	got := cc.Changes[0]
	return got.GetType() == want.GetType() && got.GetNodeId() == want.GetNodeId()
}

// ConfState returns raft's configuration for the table.
func ConfState(t *Table) *raftpb.ConfState {
	cs := &raftpb.ConfState{AutoLeave: new(false)}
	for _, m := range t.Members {
		if m.Learner {
			cs.Learners = append(cs.Learners, m.ID)
		} else {
			cs.Voters = append(cs.Voters, m.ID)
		}
	}
	return cs
}

// SameConfState reports whether two configurations have the same voters and learners, and neither uses joint
// consensus.
func SameConfState(a, b *raftpb.ConfState) bool {
	return sameIDs(a.GetVoters(), b.GetVoters()) &&
		sameIDs(a.GetLearners(), b.GetLearners()) &&
		!isJoint(a) && !isJoint(b)
}

// sameIDs reports whether a and b contain the same IDs, in any order.
func sameIDs(a, b []uint64) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// isJoint reports whether c uses joint consensus, which Pontoon never does.
func isJoint(c *raftpb.ConfState) bool {
	return len(c.GetVotersOutgoing()) > 0 || len(c.GetLearnersNext()) > 0 || c.GetAutoLeave()
}

// IsChange reports whether e is a membership change.
func IsChange(e *raftpb.Entry) bool { return e.GetType() != raftpb.EntryNormal }
