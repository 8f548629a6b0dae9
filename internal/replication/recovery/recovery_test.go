package recovery

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/storage"
)

// table returns a member table with these voters.
func table(voters ...uint64) *membership.Table {
	var peers []membership.ClusterEntry
	for _, id := range voters {
		peers = append(peers, membership.ClusterEntry{ID: id, URL: fmt.Sprint("http://member", id)})
	}
	return membership.New("x", peers, nil)
}

func TestMajorityTerm(t *testing.T) {
	for _, x := range []struct {
		voters int
		terms  []uint64 // of members 2, 3, …; 0: no response
		want   uint64   // 0: not enough
		pair   bool
	}{
		{2, []uint64{4}, 4, true},
		{3, []uint64{4, 0}, 0, false},
		{3, []uint64{4, 9}, 9, false},
		{5, []uint64{4, 9, 0, 0}, 0, false},
		{5, []uint64{4, 9, 0, 5}, 9, false},
	} {
		r, members := New(0, 1, 1, nil, nil), table([]uint64{1, 2, 3, 4, 5}[:x.voters]...)
		for i, term := range x.terms {
			if term > 0 {
				r.peer(uint64(i + 2)).answer = &messages.Progress{Members: members, Term: term}
			}
		}
		if term, pair, enough := r.majorityTerm(); term != x.want || enough != (x.want > 0) || pair != x.pair {
			t.Errorf("%d voters, terms %v: %d, %v, %v", x.voters, x.terms, term, pair, enough)
		}
	}
}

// A recovering member ignores the leader of an old term for ten ticks, even if its first message arrives at tick 0.
func TestLeaderOfOldTerm(t *testing.T) {
	r := New(5, 1, 1, nil, nil)
	heartbeat := &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(2)), Term: new(uint64(5))}
	if r.ShouldDrop(&raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), Term: new(uint64(6))}, 0) {
		t.Error("it ignored the leader of a later term")
	}
	for tick := range uint64(leaderGrace) {
		if !r.ShouldDrop(heartbeat, tick) {
			t.Errorf("it responded at tick %d", tick)
		}
	}
	if r.ShouldDrop(heartbeat, leaderGrace+1) {
		t.Error("it still ignored the leader after the grace period")
	}
}

// log is the log of a member in term 5, which ends with entry 9 of term 5.
var log = Own{Tick: 1, Term: 5, Vote: 2, Last: 9, TermAt: func(index uint64) (uint64, error) {
	switch {
	case index < 3:
		return 0, errors.New("compacted")
	case index < 7:
		return 4, nil
	}
	return 5, nil
}}

// A member recovers if a peer remembers a promise that this log cannot have made, or a start that this disk does not
// know of.
func TestRollbackIsNoticed(t *testing.T) {
	for _, x := range []struct {
		name     string
		memory   messages.Memory // of the peer about this member, whose disk knows of the starts 10, 20 and 30
		recovers bool
	}{
		{"nothing", messages.Memory{}, false},
		{"this start", messages.Memory{Incarnation: 40}, false},
		{"an earlier start", messages.Memory{Incarnation: 20}, false},
		{"a start that is too old to be recorded", messages.Memory{Incarnation: 7}, false},
		{"an unknown start", messages.Memory{Incarnation: 50}, true},
		{"an unknown start, when the clock was behind", messages.Memory{Incarnation: 25}, true},
		{"the last entry", messages.Memory{Promised: messages.Promise{Term: 5, Vote: 2, Index: 9, EntryTerm: 5}}, false},
		{"an entry before the log", messages.Memory{Promised: messages.Promise{Term: 5, Index: 2, EntryTerm: 3}}, false},
		{"a promise in an earlier term", messages.Memory{Promised: messages.Promise{Term: 4, Vote: 1, Index: 99}}, false},
		{"a later entry", messages.Memory{Promised: messages.Promise{Term: 5, Index: 10, EntryTerm: 5}}, true},
		{"another entry", messages.Memory{Promised: messages.Promise{Term: 5, Index: 6, EntryTerm: 5}}, true},
		{"another vote", messages.Memory{Promised: messages.Promise{Term: 5, Vote: 3}}, true},
		{"a later term", messages.Memory{Promised: messages.Promise{Term: 6}}, true},
	} {
		r := New(0, 1, 40, storage.Starts{10, 20, 30}, nil)
		vote := &raftpb.Message{Type: raftpb.MsgVote.Enum(), From: new(uint64(2))}
		if !r.HoldVote(vote, 1) {
			t.Fatalf("%s: the vote does not wait", x.name)
		}
		todo := r.HandleQuery(messages.Start{Member: 2, Promised: messages.Promise{Term: 5}, Remembered: x.memory}, log)
		if todo.Missing != x.recovers || r.Active() != x.recovers || (todo.Vote == vote) == x.recovers {
			t.Errorf("%s: %+v", x.name, todo)
		}
	}
}

// A member that was rolled back adopts the term of the first message that it receives. This does not hide that an entry
// is missing, until the log has one of a later term.
func TestLaterTermHidesNothing(t *testing.T) {
	own := log
	own.Term, own.Vote = 8, 0
	for _, x := range []struct {
		promised messages.Promise
		keeps    bool
	}{
		{messages.Promise{Term: 6, Vote: 3}, true}, // it cannot vote in this term again
		{messages.Promise{Term: 6, Vote: 3, Index: 12, EntryTerm: 6}, false},
		{messages.Promise{Term: 6, Index: 8, EntryTerm: 5}, true},
		{messages.Promise{Term: 4, Index: 12, EntryTerm: 4}, true}, // replaced by a later leader
	} {
		if got := own.keeps(x.promised); got != x.keeps {
			t.Errorf("%+v: %v", x.promised, got)
		}
	}
}

// A disk was rolled back to a copy from an earlier recovery. The member has made promises since, so it recovers again.
func TestRolledBackToRecovery(t *testing.T) {
	for _, x := range []struct {
		promised, want uint64
	}{{3, 5}, {5, 5}, {6, storage.UnknownTerm}} {
		r := New(5, 1, 40, nil, nil)
		r.HandleQuery(messages.Start{Member: 2, Promised: messages.Promise{Term: 6},
			Remembered: messages.Memory{Promised: messages.Promise{Term: x.promised, Index: 99}}}, log)
		if r.Term() != x.want {
			t.Errorf("after a promise in term %d, it recovers up to term %d", x.promised, r.Term())
		}
	}
}

// exchange sends queries between a member, a, and its peer, b, until nothing changes. It reports whether a recovers.
func exchange(a, b *Recovery, own Own) bool {
	for {
		todo := a.HandleQuery(messages.Start{Member: b.member, Promised: messages.Promise{Term: 5},
			Remembered: b.Start(a.member, messages.Promise{Term: 5}).Remembered}, own)
		b.HandleQuery(a.Start(b.member, messages.Promise{Term: 5}), log)
		if !todo.Repeat {
			return a.Active()
		}
	}
}

// A disk is rolled back to a copy from after start 20. A peer remembers start 30, however many starts reach no one, and
// also if the clock was wrong at one of them.
func TestStartsBeforeFirstContact(t *testing.T) {
	peer := New(0, 2, 1, nil, nil)
	starts := storage.Starts{10}
	for _, incarnation := range []uint64{20, 30} {
		if exchange(New(0, 1, incarnation, starts, nil), peer, log) {
			t.Fatalf("start %d recovers", incarnation)
		}
		starts = starts.Add(incarnation)
	}
	starts = storage.Starts{10, 20}
	for _, incarnation := range []uint64{25, 1000, 1001} {
		starts = starts.Add(incarnation)
	}
	if !exchange(New(0, 1, 1002, starts, nil), peer, log) {
		t.Error("the rollback was not noticed")
	}
	if !exchange(New(0, 1, 1003, starts.Add(1002), nil), peer, log) {
		t.Error("the peer has forgotten start 30 before the recovery was on disk")
	}
}

// The memory of a member was reverted together with its disk: its log is older than its last promise. Neither side
// counts its vote.
func TestVoteOfRevertedMember(t *testing.T) {
	voter, candidate := New(0, 1, 40, nil, nil), New(0, 2, 1, nil, nil)
	own := log
	candidate.HandleQuery(voter.Start(2, messages.Promise{Term: 5, Index: 12, EntryTerm: 5}), own)
	voter = New(0, 1, 40, nil, nil) // reverted to its state before the promise
	own.Tick += 2*queryTicks + 1
	vote := &raftpb.Message{Type: raftpb.MsgVoteResp.Enum(), From: new(uint64(1))}
	if !candidate.HoldVote(vote, own.Tick) {
		t.Fatal("the vote counts without a new comparison")
	}
	if todo := voter.HandleQuery(candidate.Start(1, messages.Promise{Term: 5}), own); !todo.Missing {
		t.Error("the voter does not notice that its log is too short")
	}
	if todo := candidate.HandleQuery(voter.Start(2, messages.Promise{Term: 5, Index: 9}), own); todo.Vote != nil {
		t.Error("the vote counts")
	}
}

// T includes a term in which this member has made a promise, even if no peer has reached that term.
func TestTermOfRememberedPromise(t *testing.T) {
	peers := []membership.ClusterEntry{{ID: 1, URL: "http://a:1"}, {ID: 2, URL: "http://b:1"}, {ID: 3, URL: "http://c:1"}}
	r := New(storage.UnknownTerm, 1, 40, nil, peers)
	for _, peer := range peers[1:] {
		p := &messages.Progress{Member: peer.ID, Term: 6, Members: membership.New("x", peers, nil)}
		p.Start.Remembered.Promised = messages.Promise{Term: 7, Vote: 1}
		r.HandleProgress(p, log)
	}
	if r.Term() != 7 {
		t.Errorf("it recovers up to term %d, want 7", r.Term())
	}
}

// Each new promise of a peer is remembered, but a delayed query does not replace a later promise.
func TestDelayedQuery(t *testing.T) {
	r := New(0, 1, 40, nil, nil)
	latest := messages.Promise{Term: 5, Vote: 3, Index: 9}
	for _, earlier := range []messages.Promise{{Term: 5, Index: 7}, {Term: 5, Index: 9}} {
		r.HandleQuery(messages.Start{Member: 2, Incarnation: 1, Promised: earlier}, log)
	}
	for _, promised := range []messages.Promise{latest, {Term: 5, Index: 8}, {Term: 4, Index: 12}} {
		r.HandleQuery(messages.Start{Member: 2, Incarnation: 1, Promised: promised}, log)
		if got := r.Start(2, latest).Remembered.Promised; got != latest {
			t.Errorf("after %+v, it remembers %+v", promised, got)
		}
	}
}

// The votes of a peer stop counting as soon as it reports that it is recovering.
func TestRecoveringPeerIsNotTrusted(t *testing.T) {
	r := New(0, 1, 40, nil, nil)
	vote := &raftpb.Message{Type: raftpb.MsgVoteResp.Enum(), From: new(uint64(2))}
	for _, recovering := range []bool{false, true} {
		r.HandleQuery(messages.Start{Member: 2, Promised: messages.Promise{Term: 5}, Recovering: recovering}, log)
		if held := r.HoldVote(vote, log.Tick); held != recovering {
			t.Errorf("recovering: %v, but vote held: %v", recovering, held)
		}
	}
}

// A later leader may replace entries with ones from an earlier term, and only then send entries from its own term. In
// between, the log does not match a promise, but nothing has been lost if the log matched that promise earlier.
func TestReplacedEntriesAreNotLost(t *testing.T) {
	promised := messages.Promise{Term: 5, Index: 9, EntryTerm: 5}
	query := messages.Start{Member: 2, Promised: messages.Promise{Term: 6}, Remembered: messages.Memory{Promised: promised}}
	replaced := Own{Term: 6, Last: 9, TermAt: func(uint64) (uint64, error) { return 4, nil }}
	for name, before := range map[string]func(*Recovery){
		"checked": func(r *Recovery) { r.HandleQuery(query, log) },
		"sent":    func(r *Recovery) { r.Start(2, promised) },
		"unknown": func(*Recovery) {},
	} {
		r := New(0, 1, 40, nil, nil)
		before(r)
		if r.HandleQuery(query, replaced); r.Active() != (name == "unknown") {
			t.Errorf("%s promise: recovering is %v", name, r.Active())
		}
	}
}

// A peer forgets a start once this member has confirmed it. This member therefore does not confirm a lost start to any
// peer until the rollback is recorded on disk.
func TestLostStartIsConfirmedAfterSave(t *testing.T) {
	r := New(0, 1, 40, nil, nil)
	query := func(from uint64) (confirmed uint64) {
		lost := messages.Memory{Incarnation: 50}
		r.HandleQuery(messages.Start{Member: from, Promised: messages.Promise{Term: 5}, Remembered: lost}, log)
		return r.Start(from, messages.Promise{}).Last
	}
	if first, second := query(2), query(3); first != 0 || second != 0 {
		t.Errorf("before Save: confirmed starts %d and %d, want none", first, second)
	}
	if err := r.Save(new(savedTerms)); err != nil || query(3) != 50 {
		t.Errorf("after Save: confirmed start %d, want 50; error: %v", query(3), err)
	}
}

// A vote that was waiting when the recovery began is dropped.
func TestHeldVoteIsDroppedByRecovery(t *testing.T) {
	r := New(0, 1, 40, nil, nil)
	r.HoldVote(&raftpb.Message{Type: raftpb.MsgVote.Enum(), From: new(uint64(2))}, log.Tick)
	r.Begin(0)
	if todo := r.HandleQuery(messages.Start{Member: 2, Promised: messages.Promise{Term: 5}}, log); todo.Vote != nil {
		t.Error("the recovering member votes")
	}
}

// A member that has partly caught up since its start still detects that it was rolled back.
func TestCatchingUpHidesNothing(t *testing.T) {
	const earlier, current = 30, 40
	caughtUp := Own{Term: 6, Last: 150, TermAt: func(uint64) (uint64, error) { return 6, nil }}
	for _, x := range []struct {
		name        string
		incarnation uint64
		promised    messages.Promise
		want        bool
	}{
		{"a later term", earlier, messages.Promise{Term: 5}, true},
		{"a later entry", earlier, messages.Promise{Term: 4, Index: 61}, true},
		{"the last entry", earlier, messages.Promise{Term: 4, Index: 60}, false},
		{"an entry that a later leader has replaced", earlier, messages.Promise{Term: 3, Index: 61}, false},
		{"a promise of this start", current, messages.Promise{Term: 6, Index: 150}, false},
	} {
		r := New(0, 1, current, storage.Starts{earlier}, nil)
		r.Started(4, 60, 4)
		response := &messages.Progress{Member: 2, Term: 6, Members: table(1, 2, 3), Match: map[uint64]uint64{1: 150}}
		response.Start.Remembered = messages.Memory{Incarnation: x.incarnation, Promised: x.promised}
		if got := r.HandleProgress(response, caughtUp).Missing; got != x.want {
			t.Errorf("%s: Missing is %v, want %v", x.name, got, x.want)
		}
		if r.HandleProgress(response, caughtUp).Missing {
			t.Errorf("%s: the recovery began a second time", x.name)
		}
	}
}

// Responses from the peers end a recovery only if they prove that nothing was lost, or that there are two voters.
func TestResponsesDetermineTerm(t *testing.T) {
	type responses []messages.Progress
	from := func(id, term uint64, voters ...uint64) messages.Progress {
		return messages.Progress{Member: id, Term: term, Members: table(voters...)}
	}
	leader := func(match uint64) messages.Progress {
		return messages.Progress{Member: 2, Term: 6, Members: table(1, 2, 3), Match: map[uint64]uint64{1: match}}
	}
	withLearner, withRemoved := from(2, 6, 1, 2, 3), from(2, 6, 1, 2)
	withLearner.Members.Members[2].Learner, withRemoved.Members.Removed = true, []uint64{3}
	promoting, learnerAfterRemoval := withLearner, withRemoved
	learnerAfterRemoval.Member = 4
	outdated := from(3, 6, 1, 2)
	promoting.Changing, outdated.Changing = true, true
	const unknown = storage.UnknownTerm
	for _, x := range []struct {
		name       string
		responses  responses // after a leader of term 6 has claimed that entries are missing
		term, skip uint64    // T afterward, and Todo.SkipTerm
	}{
		{"the leader denies it", responses{leader(log.Last)}, 0, 0},
		{"the leader confirms it", responses{leader(log.Last + 1)}, unknown, 0},
		{"a follower cannot deny it", responses{from(3, 6, 1, 2, 3)}, unknown, 0},
		{"a majority is in that term", responses{leader(log.Last + 1), from(3, 6, 1, 2, 3)}, 6, 6},
		{"two voters", responses{from(2, 6, 1, 2)}, 0, 6},
		{"two voters, and only a learner responds", responses{from(3, 6, 1, 2)}, unknown, 0},
		{"a learner becomes the second voter", responses{from(2, 6, 2), from(2, 7, 1, 2)}, 0, 0},
		{"a learner, and one voter", responses{from(2, 6, 2)}, 6, 6},
		{"a learner, and one of two voters", responses{from(2, 6, 2, 3)}, unknown, 0},
		{"a third voter is unaware of its promotion", responses{from(2, 6, 1, 2, 3), from(3, 6, 1, 2)}, 6, 6},
		{"two voters, and a learner that does not respond", responses{withLearner}, 0, 6},
		{"a learner that may have been promoted does not respond", responses{promoting}, unknown, 0},
		{"a learner that may have been promoted responds", responses{promoting, outdated}, unknown, 0},
		{"only the learner's log contains its promotion", responses{outdated, withLearner}, 0, 6},
		{"the other voter is unaware of a promotion", responses{promoting, from(3, 6, 1, 2, 3)}, 6, 6},
		{"a learner is unaware of the second voter", responses{from(3, 6, 2), withLearner}, 0, 6},
		{"a learner's table has only this voter", responses{from(3, 6, 1), withLearner}, 0, 6},
		{"there is no other voter", responses{from(3, 6, 1)}, unknown, 0},
		{"the other voter is unaware of a removal",
			responses{from(2, 6, 1, 2, 3), learnerAfterRemoval, from(3, 6, 1, 2, 3)}, unknown, 0},
		{"a third voter is unaware of its removal", responses{from(3, 6, 1, 2, 3), withRemoved}, 0, 6},
	} {
		r := New(0, 1, 40, nil, nil)
		r.Begin(6)
		var todo Todo
		for _, p := range x.responses {
			todo = r.HandleProgress(&p, log)
		}
		if r.Term() != x.term || todo.SkipTerm != x.skip || (r.Err() == nil) != (x.term == 0) {
			t.Errorf("%s: T is %d, want %d; %+v, %v", x.name, r.Term(), x.term, todo, r.Err())
		}
	}
}

// One of two voters does not end its recovery if its own table would let it elect itself.
func TestFormerSoleVoterKeepsRecovering(t *testing.T) {
	r, own := New(0, 1, 40, nil, nil), log
	own.SoleVoter = true
	r.Begin(0)
	if r.HandleProgress(&messages.Progress{Member: 2, Term: 6, Members: table(1, 2)}, own); !r.Active() {
		t.Error("the recovery has ended")
	}
}

// The entries that a leader counts are compared with the log, but they do not hide what else the leader remembers.
func TestResponseIsCompared(t *testing.T) {
	for _, x := range []struct {
		name        string
		term, match uint64 // of the response; match 0: it is from a follower
		promised    messages.Promise
		recovers    bool
	}{
		{"a follower in a later term", 6, 0, messages.Promise{Term: 5, Index: 9}, false},
		{"a leader that counts more than it remembers", 5, 10, messages.Promise{Term: 5, Index: 9}, true},
		{"a leader that remembers another vote", 5, 9, messages.Promise{Term: 5, Vote: 3}, true},
		{"an old leader that remembers a later entry", 4, 6, messages.Promise{Term: 5, Index: 10}, true},
	} {
		p := &messages.Progress{Member: 2, Term: x.term, Members: table(1, 2, 3)}
		p.Start.Remembered.Promised = x.promised
		if x.match > 0 {
			p.Match = map[uint64]uint64{1: x.match}
		}
		if todo := New(0, 1, 40, nil, nil).HandleProgress(p, log); todo.Missing != x.recovers {
			t.Errorf("%s: %+v", x.name, todo)
		}
	}
}

// A start that the disk has forgotten causes one recovery, however often it is reported.
func TestForgottenStartCountsOnce(t *testing.T) {
	r := New(0, 1, 40, nil, nil)
	for i, x := range []struct {
		from, start uint64
		want        Todo
	}{
		{2, 50, Todo{Missing: true}},
		{2, 50, Todo{Repeat: true}}, // the next query confirms the start
		{3, 40, Todo{SkipTerm: 5}},
		{2, 50, Todo{}},
		{3, 30, Todo{Missing: true}}, // knowing a later start does not imply knowing an earlier one
	} {
		p := &messages.Progress{Member: x.from, Term: 5, Members: table(1, 2, 3)}
		p.Start.Remembered.Incarnation = x.start
		if todo := r.HandleProgress(p, log); todo != x.want {
			t.Errorf("response %d: %+v, want %+v", i, todo, x.want)
		}
		if err := r.Save(new(savedTerms)); err != nil {
			t.Fatal(err)
		}
	}
}

// Members query the others in their table every ten ticks. If the table may be outdated or is empty, they also query
// the configured peers, and during recovery any peers listed in a response.
func TestPeersToQuery(t *testing.T) {
	for _, x := range []struct {
		term        uint64
		table, want []uint64
	}{
		{0, []uint64{1, 3}, []uint64{3}},
		{0, []uint64{3, 4}, []uint64{3, 4}},
		{0, nil, []uint64{2, 3}},
		{5, []uint64{1, 4}, []uint64{2, 3, 4, 5}},
	} {
		r := New(x.term, 1, 40, nil, []membership.ClusterEntry{{ID: 1}, {ID: 2}})
		r.HandleProgress(&messages.Progress{Member: 3, Members: table(3, 5)}, log)
		for tick := range uint64(2 * queryTicks) {
			var want []uint64
			if tick%queryTicks == 0 {
				want = x.want
			}
			if got := r.PeersToQuery(tick+1, table(x.table...)); !slices.Equal(got, want) {
				t.Errorf("T = %d, table %v, tick %d: %v, want %v", x.term, x.table, tick+1, got, want)
			}
		}
	}
}

// savedTerms is a disk that records each T that is written to it.
type savedTerms []uint64

func (s *savedTerms) Recover(term uint64) error { *s = append(*s, term); return nil }

// Each change of T is written once, even if T returns to the value with which the member started.
func TestSave(t *testing.T) {
	r := New(0, 1, 40, nil, nil)
	var disk savedTerms
	for _, term := range []uint64{0, storage.UnknownTerm, 5, 5, 0, 0} {
		r.term.Store(term)
		if err := r.Save(&disk); err != nil {
			t.Fatal(err)
		}
	}
	if want := (savedTerms{storage.UnknownTerm, 5, 0}); !slices.Equal(disk, want) {
		t.Errorf("it wrote %v, want %v", disk, want)
	}
}

// Only the leader of a term up to T is asked to transfer leadership. The target is the other voter with the
// longest log.
func TestTransferTarget(t *testing.T) {
	match := map[uint64]uint64{1: 9, 2: 9, 3: 6, 4: 8, 5: 7}
	for _, x := range []struct {
		term  uint64
		match map[uint64]uint64
		want  uint64
	}{{5, match, 4}, {5, map[uint64]uint64{2: 9}, 3}, {6, map[uint64]uint64{2: 9}, 0}, {5, nil, 0}} {
		p := &messages.Progress{Member: 2, Term: x.term, Members: table(1, 2, 3, 4, 5), Match: x.match}
		if todo := New(5, 1, 40, nil, nil).HandleProgress(p, log); todo.TransferTo != x.want {
			t.Errorf("term %d, entries %v: to member %d, want %d", x.term, x.match, todo.TransferTo, x.want)
		}
	}
}
