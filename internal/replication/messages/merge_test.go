package messages

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// Two appends are merged only if they are for the same peer and of the same term, and the second one continues the
// first without a gap. The result ends where the second one does.
func TestMergedAppends(t *testing.T) {
	const maxBytes = 1 << 10
	entry := func(index, term uint64) *raftpb.Entry { return &raftpb.Entry{Index: new(index), Term: new(term)} }
	app := func(to, term, index, entries, commit uint64) *raftpb.Message {
		m := &raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: new(uint64(1)), To: new(to), Term: new(term),
			Index: new(index), LogTerm: new(uint64(1)), Commit: new(commit),
		}
		for i := range entries {
			m.Entries = append(m.Entries, entry(index+1+i, 1))
		}
		return m
	}
	big := app(2, 1, 8, 1, 7)
	big.Entries[0].Data = make([]byte, maxBytes)
	for name, x := range map[string]struct {
		first, second *raftpb.Message
		merged        bool
	}{
		"follows":               {app(2, 1, 5, 3, 4), app(2, 1, 8, 2, 7), true},
		"only the commit moves": {app(2, 1, 5, 3, 4), app(2, 1, 8, 0, 8), true},
		"after an empty one":    {app(2, 1, 8, 0, 4), app(2, 1, 8, 2, 7), true},
		"gap":                   {app(2, 1, 5, 3, 4), app(2, 1, 9, 2, 7), false},
		"overlap":               {app(2, 1, 5, 3, 4), app(2, 1, 7, 2, 7), true},
		"another peer":          {app(2, 1, 5, 3, 4), app(3, 1, 8, 2, 7), false},
		"another term":          {app(2, 1, 5, 3, 4), app(2, 2, 8, 2, 7), false},
		"too large":             {app(2, 1, 5, 3, 4), big, false},
	} {
		first := x.first.GetEntries()
		if len(first) > 0 { // raft's slice has more capacity, and Merge must not write there
			first = append(first, entry(99, 1))[:len(first)]
			x.first.Entries = first
		}
		got := Merge([]*raftpb.Message{x.first}, x.second, maxBytes)
		if merged := len(got) == 1; merged != x.merged {
			t.Errorf("%s: merged %v", name, merged)
			continue
		}
		if !x.merged {
			continue
		}
		if got[0].GetCommit() != x.second.GetCommit() {
			t.Errorf("%s: the commit index is %d", name, got[0].GetCommit())
		}
		last := func(m *raftpb.Message) uint64 { return m.GetIndex() + uint64(len(m.GetEntries())) }
		if last(got[0]) != last(x.second) {
			t.Errorf("%s: the last entry is %d, want %d", name, last(got[0]), last(x.second))
		}
		if err := Check(got[0], x.second.GetTo(), 1); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if len(first) > 0 && first[:len(first)+1][len(first)].GetIndex() != 99 {
			t.Errorf("%s: Merge wrote to raft's slice", name)
		}
	}
}

// Of two acknowledgments or heartbeats, only the second is sent if it implies the first.
func TestMergedResponses(t *testing.T) {
	ack := func(to, index uint64, reject bool) *raftpb.Message {
		return &raftpb.Message{
			Type: raftpb.MsgAppResp.Enum(), To: new(to), Term: new(uint64(1)), Index: new(index), Reject: new(reject),
		}
	}
	for name, x := range map[string]struct {
		first, second *raftpb.Message
		want          int
	}{
		"later":             {ack(2, 5, false), ack(2, 8, false), 1},
		"earlier":           {ack(2, 8, false), ack(2, 5, false), 2},
		"to another peer":   {ack(2, 5, false), ack(3, 8, false), 2},
		"a rejection":       {ack(2, 5, false), ack(2, 8, true), 2},
		"after a rejection": {ack(2, 5, true), ack(2, 8, false), 2},
	} {
		if got := Merge([]*raftpb.Message{x.first}, x.second, 0); len(got) != x.want || got[len(got)-1] != x.second {
			t.Errorf("acknowledgment %s: %d messages", name, len(got))
		}
	}
	beat := func(context string) *raftpb.Message {
		return &raftpb.Message{
			Type: raftpb.MsgHeartbeat.Enum(), To: new(uint64(2)), Term: new(uint64(1)), Context: []byte(context),
		}
	}
	for name, x := range map[string]struct {
		first, second *raftpb.Message
		want          int
	}{
		"of a later read":        {beat("1"), beat("2"), 1},
		"of a read after a tick": {beat(""), beat("2"), 1},
		"of a tick":              {beat(""), beat(""), 1},
		"of a tick after a read": {beat("1"), beat(""), 2},
	} {
		if got := Merge([]*raftpb.Message{x.first}, x.second, 0); len(got) != x.want || got[len(got)-1] != x.second {
			t.Errorf("heartbeat %s: %d messages", name, len(got))
		}
	}
}
