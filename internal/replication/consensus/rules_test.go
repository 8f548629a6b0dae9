package consensus

import (
	"errors"
	"math"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/storage"
)

// The raft loop does not wait while there is work, and does not spin over work that has to wait. It takes commands and
// reads from its channels only if it can submit them.
func TestWhenLoopWaits(t *testing.T) {
	type state struct{ busy, wantsCommands, readyToRead bool }
	for name, x := range map[string]struct {
		prepare func(*testing.T, *testNode)
		want    state
	}{
		"an idle follower": {
			prepare: func(*testing.T, *testNode) {},
			want:    state{wantsCommands: true, readyToRead: true},
		},
		"a message to answer": {
			prepare: func(_ *testing.T, n *testNode) { n.Step(message(raftpb.MsgHeartbeat, 2, 1)) },
			want:    state{busy: true, wantsCommands: true, readyToRead: true},
		},
		"a command": {
			prepare: func(_ *testing.T, n *testNode) { n.queuePut() },
			want:    state{busy: true, wantsCommands: true, readyToRead: true},
		},
		"a pending proposal": {
			prepare: func(_ *testing.T, n *testNode) { n.proposer.keepPending(message(raftpb.MsgProp, 3, 0)) },
			want:    state{busy: true, wantsCommands: true, readyToRead: true},
		},
		"a read": {
			prepare: func(_ *testing.T, n *testNode) { n.Reads.Join() },
			want:    state{busy: true, wantsCommands: true, readyToRead: true},
		},
		"a read to repeat": {
			prepare: func(t *testing.T, n *testNode) {
				n.Reads.Join()
				n.settle(t)
				n.reader.retryAll()
			},
			want: state{busy: true, wantsCommands: true, readyToRead: true},
		},
		"requests behind others in flight": {
			prepare: func(t *testing.T, n *testNode) {
				for range 2 {
					n.queuePut()
					n.Reads.Join()
					n.settle(t)
				}
			},
		},
		"requests without a leader": {
			prepare: func(t *testing.T, n *testNode) {
				n.ReportDown(2)
				n.settle(t)
				n.queuePut()
				n.Reads.Join()
			},
		},
	} {
		n := newFollower(t)
		x.prepare(t, n)
		if got := (state{n.Busy(), n.WantsCommands(), n.ReadyToRead()}); got != x.want {
			t.Errorf("%s: the state is %+v, want %+v", name, got, x.want)
		}
	}
}

// Requests fail after an election timeout without a leader. With a leader, they keep waiting.
func TestRequestsFailOnlyWithoutLeader(t *testing.T) {
	n := newFollower(t)
	n.queuePut() // the next command has to wait for this one
	n.settle(t)
	command := n.queuePut()
	read := n.Reads.Join()
	n.hearLeader(t, 2*n.electionTimeoutTicks())
	if len(command.Done()) > 0 || isFinished(read) {
		t.Fatalf("with a leader, the command has ended: %v, and the read: %v; want both to wait",
			len(command.Done()) > 0, isFinished(read))
	}

	n.ReportDown(2)
	n.settle(t)
	read = n.Reads.Join()
	n.wait(t, 3*n.Config.ElectionTimeout)
	if _, err := command.Abandon(); !errors.Is(err, errs.NoLeader) {
		t.Errorf("without a leader, the command returns %v, want %v", err, errs.NoLeader)
	}
	if !errors.Is(read.Err(), errs.NoLeader) {
		t.Errorf("without a leader, the read returns %v, want %v", read.Err(), errs.NoLeader)
	}
}

// hearLeader lets ticks pass on a follower. In each tick, the follower receives a heartbeat from its leader.
func (n *testNode) hearLeader(t *testing.T, ticks uint64) {
	t.Helper()
	for range ticks {
		n.Tick()
		n.take(t, message(raftpb.MsgHeartbeat, n.leadership.Lead, n.leadership.Term))
	}
}

// Requests in flight are sent to a new leader at once. A commit does not cause them to be repeated.
func TestRequestsFollowNewLeader(t *testing.T) {
	n := newFollower(t)
	n.take(t, message(raftpb.MsgHeartbeat, 2, 2))
	n.queuePut()
	n.Reads.Join()
	n.settle(t)
	for _, x := range []struct {
		event *raftpb.Message
		to    uint64
	}{
		{appendAfterFirst(entry(2, 2)), raft.None},
		{message(raftpb.MsgHeartbeat, 3, 3), 3},
	} {
		n.sent = nil
		n.take(t, x.event)
		for _, typ := range []raftpb.MessageType{raftpb.MsgProp, raftpb.MsgReadIndex} {
			if got := n.lastSent(typ).GetTo(); got != x.to {
				t.Errorf("after %v, %v goes to member %d, want %d", x.event.GetType(), typ, got, x.to)
			}
		}
	}
}

// A member that stops answers every request that is still waiting.
func TestCloseEndsRequests(t *testing.T) {
	n := newTestNode(t)
	command := n.queuePut()
	read := n.Reads.Join()
	removal := NewChangeRequest(t.Context(), change(membership.OpRemove, membership.Member{ID: 3}))
	n.Change(removal)
	n.Close()
	if _, err := command.Abandon(); !errors.Is(err, errs.Stopping) {
		t.Errorf("the command returns %v, want %v", err, errs.Stopping)
	}
	if !errors.Is(read.Err(), errs.Stopping) {
		t.Errorf("the read returns %v, want %v", read.Err(), errs.Stopping)
	}
	if len(removal.Done()) == 0 {
		t.Error("the membership change has no result, want an error")
	}
}

// A sole voter leads without waiting for a tick, even if it first has to apply the removal of the last other voter.
func TestSoleVoterLeadsAtStart(t *testing.T) {
	for name, prepare := range map[string]func(*storage.Loaded){
		"alone": func(disk *storage.Loaded) { disk.Snap.Members.Members = disk.Snap.Members.Members[:1] },
		"after a removal": func(disk *storage.Loaded) {
			disk.Snap.Members.Members[1].Learner = true
			disk.Entries = []*raftpb.Entry{removalEntry(t, 1)}
			disk.Hard.Commit = new(uint64(2))
		},
	} {
		n := restoreTestNode(t, prepare)
		n.settle(t)
		if !n.isLeader() {
			t.Errorf("%s: the member is in %v, want it to lead", name, n.leadership.State)
		}
	}
}

// A member that restarts and finds the same leader keeps its term, although raft does not report the term again.
func TestTermSurvivesRestart(t *testing.T) {
	if got := newFollower(t).status.SoftState; got.Term != 1 || got.Lead != 2 {
		t.Errorf("the status is %+v, want term 1 and leader 2", got)
	}
}

// A member acts as the leader only while both raft and the last Ready say that it is.
func TestLeadershipBetweenRounds(t *testing.T) {
	if restartedVoter(t).isLeader() {
		t.Error("the member leads before the Ready of its election, want it to wait")
	}
	n := newLeader(t)
	n.Step(message(raftpb.MsgHeartbeat, 2, n.leadership.Term+1))
	if n.isLeader() {
		t.Error("the member leads after a heartbeat of a later term, want it to stop before the next Ready")
	}
}

// A leader's ticks move the lease clock forward, and start the leases that have been applied.
func TestTicksMoveLeaseClock(t *testing.T) {
	n := newLeader(t)
	n.now = time.Now()
	n.setClock(leaseclock.ClockState{Term: n.leadership.Term, Applied: 2, Active: true})
	for range 10 {
		n.now = n.now.Add(n.Config.TickInterval)
		n.follow(t, 1, 2, 3)
	}
	entries, err := n.memLog.Entries(n.last(), n.last()+1, math.MaxUint64)
	must(t, err)
	var b kv.Batch
	must(t, kv.DecodeBatch(entries[0].GetData(), &b))
	if got := b.Commands[0].Advance; got.Clock == 0 || got.Seen != 2 {
		t.Errorf("the last clock advance is %+v, want a positive clock, and entry 2 as seen", got)
	}
}

// Followers send each other no messages, so a follower does not mistake another follower's silence for a failure.
func TestFollowerExpectsNoMessagesFromFollowers(t *testing.T) {
	n := newFollower(t)
	n.hearLeader(t, 2*n.electionTimeoutTicks())
	if got := n.status.AliveVoters; got != 3 {
		t.Errorf("%d voters count as alive, want 3", got)
	}
}
