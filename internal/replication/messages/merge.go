package messages

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// Merge adds m to ms, which are sent together. It combines two messages where possible: each costs one or two
// system calls at both ends, and raft creates one for every proposal, commit and read. Merged appends stay below
// maxBytes.
func Merge(ms []*raftpb.Message, m *raftpb.Message, maxBytes int64) []*raftpb.Message {
	i := lastTo(ms, m)
	if i < 0 {
		return append(ms, m)
	}

	before := ms[i]
	covered := false // m makes before redundant
	switch m.GetType() {
	case raftpb.MsgAppResp: // acknowledging a later entry covers the earlier ones
		covered = !m.GetReject() && !before.GetReject() && before.GetIndex() <= m.GetIndex()
	case raftpb.MsgHeartbeat, raftpb.MsgHeartbeatResp:
		// Contexts increase, and a response to a later one confirms all reads before it.
		covered = len(m.GetContext()) != 0 || len(before.GetContext()) == 0
	case raftpb.MsgApp:
		ents := before.GetEntries()
		end := before.GetIndex() + uint64(len(ents))
		if m.GetIndex() != end {
			covered = m.GetIndex() < end // raft has gone back, and sends again what the follower still needs
			break
		}
		bothHaveEntries := len(ents) > 0 && len(m.GetEntries()) > 0
		if bothHaveEntries && EntryBytes(ents...)+EntryBytes(m.GetEntries()...) > maxBytes {
			break
		}
		if len(ents) > 0 {
			before.Entries = slices.Concat(ents, m.GetEntries()) // do not append to raft's slice
			before.Commit = m.Commit
			return ms
		}
		covered = true // before has no entries, so it only announces a commit index, as m does
	}

	if !covered {
		return append(ms, m)
	}
	ms[i] = m
	return ms
}

// lastTo returns the index of the last message with the type, receiver and term of m, or -1 if there is none.
func lastTo(ms []*raftpb.Message, m *raftpb.Message) int {
	for i := len(ms) - 1; i >= 0; i-- {
		if ms[i].GetTo() == m.GetTo() && ms[i].GetType() == m.GetType() && ms[i].GetTerm() == m.GetTerm() {
			return i
		}
	}
	return -1
}
