package messages

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/data/leaseclock"
	"pontoon/internal/data/record"
	"pontoon/internal/replication/handshake"
)

// maxTermJump limits how far a message's term may be ahead. Elections cannot add more while a member is away, and a
// forged term cannot bring raft's term + 1 close to an overflow.
const maxTermJump = 1 << 32

// Check returns an error for a message that no healthy member sends. Versions differ and memory fails, and raft panics
// on invalid messages. The message is for member to, whose current term is term. Package consensus makes the checks
// that need raft's state.
func Check(m *raftpb.Message, to, term uint64) error {
	rule, known := rules[m.GetType()]
	from := m.GetFrom()
	fromSelf := from == to && !Forwarded(m.GetType())
	hasTerm := m.GetTerm() != 0
	needsTerm := !rule.noTerm
	switch {
	case !known:
		return fmt.Errorf("message of type %v", m.GetType())
	case m.GetTo() != to:
		return fmt.Errorf("message for member %d reached member %d", m.GetTo(), to)
	case from == 0 || fromSelf || raft.IsLocalMsgTarget(from):
		return fmt.Errorf("message from %d", from)
	case hasTerm != needsTerm || m.GetTerm() > term+maxTermJump:
		return fmt.Errorf("%v of term %d", m.GetType(), m.GetTerm())
	case !rule.validContext(m.GetContext()):
		return fmt.Errorf("%v with a context of %d bytes", m.GetType(), len(m.GetContext()))
	case m.Snapshot != nil && m.GetType() != raftpb.MsgSnap:
		return fmt.Errorf("%v with a snapshot", m.GetType())
	case len(m.Responses) > 0:
		return fmt.Errorf("%v with messages in it", m.GetType())
	case rule.more != nil:
		return rule.more(m)
	}
	return nil
}

// Forwarded reports whether followers forward messages of this type to the leader on behalf of the original sender.
func Forwarded(t raftpb.MessageType) bool {
	return t == raftpb.MsgProp || t == raftpb.MsgReadIndex || t == raftpb.MsgTransferLeader
}

// rule describes valid messages of one type.
type rule struct {
	noTerm       bool                        // the term must be 0; raft panics when it forwards a message with a term
	validContext func([]byte) bool           // needed because raft decodes the context of a heartbeat as a number
	more         func(*raftpb.Message) error // further checks, if any
}

var rules = map[raftpb.MessageType]rule{
	raftpb.MsgProp:           {validContext: empty, noTerm: true}, // its entries are checked by package consensus
	raftpb.MsgApp:            {validContext: empty, more: checkAppend},
	raftpb.MsgAppResp:        {validContext: empty},
	raftpb.MsgVote:           {validContext: emptyOrTransfer},
	raftpb.MsgVoteResp:       {validContext: empty},
	raftpb.MsgPreVote:        {validContext: emptyOrTransfer},
	raftpb.MsgPreVoteResp:    {validContext: empty},
	raftpb.MsgSnap:           {validContext: empty, more: checkSnapshot},
	raftpb.MsgHeartbeat:      {validContext: emptyOrNumber},
	raftpb.MsgHeartbeatResp:  {validContext: emptyOrNumber},
	raftpb.MsgTransferLeader: {validContext: empty},
	raftpb.MsgTimeoutNow:     {validContext: empty},
	raftpb.MsgReadIndex:      {validContext: empty, noTerm: true, more: checkRead},
	raftpb.MsgReadIndexResp:  {validContext: empty, more: checkRead},
	handshake.Hello:          {validContext: empty, noTerm: true},
}

func empty(c []byte) bool           { return len(c) == 0 }
func emptyOrNumber(c []byte) bool   { return len(c) == 0 || len(c) == 8 }
func emptyOrTransfer(c []byte) bool { return len(c) == 0 || string(c) == "CampaignTransfer" }

// checkAppend requires entries that follow the message's index without a gap, and terms that neither decrease nor
// exceed the message's.
func checkAppend(m *raftpb.Message) error {
	term := m.GetLogTerm()
	for i, e := range m.GetEntries() {
		switch {
		case e == nil:
			return errors.New("nil entry")
		case e.GetIndex() != m.GetIndex()+1+uint64(i):
			return fmt.Errorf("entry %d follows entry %d", e.GetIndex(), m.GetIndex()+uint64(i))
		case e.GetTerm() < term || e.GetTerm() > m.GetTerm():
			return fmt.Errorf("entry of term %d after %d in an append of term %d", e.GetTerm(), term, m.GetTerm())
		case e.GetType() != raftpb.EntryNormal && e.GetType() != raftpb.EntryConfChangeV2:
			return fmt.Errorf("entry of type %v", e.GetType())
		}
		term = e.GetTerm()
	}
	return nil
}

func checkSnapshot(m *raftpb.Message) error {
	meta := m.GetSnapshot().GetMetadata()
	validIndex := 0 < meta.GetIndex() && meta.GetIndex() < 1<<63
	validTerm := 0 < meta.GetTerm() && meta.GetTerm() <= m.GetTerm()
	if !validIndex || !validTerm {
		return fmt.Errorf("snapshot of index %d and term %d", meta.GetIndex(), meta.GetTerm())
	}
	return nil
}

// checkRead requires a short context in the first entry. Each further entry of a request renews a lease.
func checkRead(m *raftpb.Message) error {
	const maxContextBytes = 64
	entries := m.GetEntries()
	var context []byte
	if len(entries) > 0 {
		context = entries[0].GetData()
	}
	if len(context) == 0 || len(context) > maxContextBytes {
		return errors.New("read index without a short context")
	}

	for _, lease := range entries[1:] {
		id := int64(lease.GetIndex())
		validID := record.IsLeaseID(id) || id == leaseclock.NoLease
		if !validID || m.GetType() != raftpb.MsgReadIndex {
			return errors.New("read index with an invalid lease renewal")
		}
	}
	return nil
}
