package consensus

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
)

// answerHeartbeats lets a tick pass, in which the given members respond to all heartbeats.
func (n *testNode) answerHeartbeats(t *testing.T, ids ...uint64) {
	t.Helper()
	n.now = n.now.Add(n.Config.TickInterval)
	n.Tick()
	n.settle(t)
	for _, id := range ids {
		response := message(raftpb.MsgHeartbeatResp, id, n.leadership.Term)
		response.Context = n.lastSent(raftpb.MsgHeartbeat).GetContext()
		n.take(t, response)
	}
}

// A leader that is asked to remove itself first transfers leadership. If the target dies instead of taking over, the
// removal would leave one of two voters, so it is rejected.
func TestSelfRemovalIsCheckedAgain(t *testing.T) {
	n := newLeader(t)
	n.now = time.Now()
	before := n.last()
	removal := NewChangeRequest(t.Context(), change(membership.OpRemove, membership.Member{ID: 1}))
	n.Change(removal)
	n.settle(t)
	n.answerHeartbeats(t, 2, 3)
	target := n.lastSent(raftpb.MsgTimeoutNow).GetTo()
	if target == 0 {
		t.Fatal("leadership was not transferred")
	}

	other := 2 + 3 - target
	for range 30 {
		n.answerHeartbeats(t, other)
	}
	if n.last() != before || len(removal.Done()) == 0 {
		t.Fatalf("%d entries were proposed; the request has a result: %v", n.last()-before, len(removal.Done()) > 0)
	}
	if err := <-removal.Done(); !errors.Is(err, errs.QuorumAtRisk) {
		t.Errorf("the removal returned %v", err)
	}
}

// replicateTo lets ticks pass, during which the given members respond to all heartbeats and acknowledge all entries.
func (n *testNode) replicateTo(t *testing.T, ticks int, ids ...uint64) {
	t.Helper()
	for range ticks {
		n.answerHeartbeats(t, ids...)
		for _, id := range ids {
			n.acknowledge(t, id, n.last())
		}
	}
}

// startChange stops the member's clock, which answerHeartbeats advances, and requests a change.
func (n *testNode) startChange(t *testing.T, c membership.TableChange) *ChangeRequest {
	t.Helper()
	n.now = n.Now()
	request := NewChangeRequest(t.Context(), c)
	n.Change(request)
	n.settle(t)
	return request
}

var errNoResult = errors.New("no result")

// resultOf returns the result of a change without waiting, or errNoResult.
func resultOf(c *ChangeRequest) error {
	select {
	case err := <-c.Done():
		return err
	default:
		return errNoResult
	}
}

func changeOf(op membership.Op, id uint64) membership.TableChange {
	return change(op, membership.Member{ID: id})
}

// addLearner lets the leader choose the ID.
var addLearner = change(membership.OpAdd, membership.Member{PeerURLs: []string{testURL(4)}, Learner: true})

// A change needs one log entry and no transfer of leadership. It succeeds as soon as it is committed, and not before.
func TestChangeEndsWithCommit(t *testing.T) {
	for name, x := range map[string]struct {
		change  membership.TableChange
		members []uint64
	}{
		"add a learner":     {addLearner, []uint64{1, 2, 3, 4}},
		"remove a follower": {changeOf(membership.OpRemove, 3), []uint64{1, 2}},
		"update the leader": {change(membership.OpUpdate, membership.Member{ID: 1, Level: 1}), []uint64{1, 2, 3}},
	} {
		n := newLeader(t)
		index := n.last() + 1
		request := n.startChange(t, x.change)
		n.answerHeartbeats(t, 2)
		if err := resultOf(request); err != errNoResult || n.last() != index {
			t.Fatalf("%s: before the commit: %v, and the log ends at %d; want no result and %d",
				name, err, n.last(), index)
		}

		n.Tasks.C = make(chan struct{}, 1) // discards earlier signals
		n.acknowledge(t, 2, index)
		if err := resultOf(request); err != nil || n.Changing() {
			t.Errorf("%s: after the commit: %v, and in progress: %v; want success and false", name, err, n.Changing())
		}
		if len(n.Tasks.C) == 0 {
			t.Errorf("%s: the loop was not woken, want another round in which to report the result", name)
		}
		if got := n.table().IDs(); !slices.Equal(got, x.members) {
			t.Errorf("%s: the members are %v, want %v", name, got, x.members)
		}
		if asked := n.campaigns(); len(asked) > 0 {
			t.Errorf("%s: asked members %v to campaign, want none", name, asked)
		}
	}
}

// Raft may drop a change silently, so the leader repeats it at intervals, however long the commit takes.
func TestChangeIsRepeated(t *testing.T) {
	n := newLeader(t)
	before := n.last()
	request := n.startChange(t, addLearner)
	for range 5 * changeRetryTicks {
		n.answerHeartbeats(t, 2, 3)
	}
	if got := n.last() - before; got != 6 {
		t.Errorf("proposed %d entries in five intervals, want 6", got)
	}
	n.acknowledge(t, 2, n.last())
	if err := resultOf(request); err != nil {
		t.Errorf("after a late commit, the change returned %v, want success", err)
	}
}

// Until a change is proposed, it can be canceled, and an error means that it will never happen. Afterward, it cannot be
// canceled, and its outcome is unknown if the leader cannot finish it.
func TestInterruptedChange(t *testing.T) {
	for _, x := range []struct {
		event    string
		proposed bool
		want     error
	}{
		{"cancellation", false, errNoResult},
		{"cancellation", true, nil},
		{"election", false, errs.NoLeader},
		{"election", true, errs.CommitTimeout},
		{"shutdown", false, errs.NoLeader},
		{"shutdown", true, errs.CommitTimeout},
	} {
		n := newLeader(t)
		n.now = time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		request := NewChangeRequest(ctx, changeOf(membership.OpRemove, 3))
		n.Change(request)
		n.settle(t)
		if x.proposed {
			n.answerHeartbeats(t, 2)
		}

		switch x.event {
		case "cancellation":
			cancel()
			n.replicateTo(t, 1, 2)
		case "election":
			n.take(t, message(raftpb.MsgHeartbeat, 2, n.leadership.Term+1))
		case "shutdown":
			n.Close()
		}
		if err := resultOf(request); !errors.Is(err, x.want) || n.Changing() {
			t.Errorf("%s, proposed: %v: returned %v, and in progress: %v; want %v and false",
				x.event, x.proposed, err, n.Changing(), x.want)
		}
		if got, want := n.table().IsRemoved(3), x.want == nil; got != want {
			t.Errorf("%s, proposed: %v: the member was removed: %v, want %v", x.event, x.proposed, got, want)
		}
	}
}

// A new leader decides on a change only when its member table is current. If the table already shows the change, the
// caller learns that this request did not make it.
func TestChangeWaitsForCurrentTable(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	request := n.startChange(t, changeOf(membership.OpPromote, 2))
	if err := resultOf(request); err != errNoResult {
		t.Fatalf("before the first commit of the term, the change returned %v, want no result", err)
	}
	n.acknowledge(t, 2, n.last())
	if err := resultOf(request); !errors.Is(err, membership.ErrNoChange) {
		t.Errorf("the promotion of a voter returned %v, want %v", err, membership.ErrNoChange)
	}
}

// A removal is rejected if the remaining majority needs a voter whose disk hangs. While the leader waits for that
// voter, it sends one more round of heartbeats per tick, not one per response.
func TestRemovalNeedsWorkingDisks(t *testing.T) {
	n := newLeader(t)
	removal := n.startChange(t, changeOf(membership.OpRemove, 3))
	ticks := n.electionTimeoutTicks()
	for range ticks {
		for range 3 {
			response := message(raftpb.MsgHeartbeatResp, 2, n.leadership.Term)
			response.Context = n.lastSent(raftpb.MsgHeartbeat).GetContext()
			response.RejectHint = micros(n.Config.ElectionTimeout)
			n.take(t, response)
		}
		n.answerHeartbeats(t)
	}
	if err := resultOf(removal); !errors.Is(err, errs.QuorumAtRisk) {
		t.Errorf("the removal returned %v, want %v", err, errs.QuorumAtRisk)
	}
	if got := n.tracker.readSent; got > ticks {
		t.Errorf("sent %d rounds of heartbeats for reads in %d ticks, want at most one per tick", got, ticks)
	}
}

// A requested transfer writes nothing to the log. It ends when another member leads, or after two election timeouts.
func TestRequestedTransfer(t *testing.T) {
	for takesOver, want := range map[bool]error{true: errs.CommitTimeout, false: errs.TransferTimeout} {
		n := newLeader(t)
		before := n.last()
		request := n.startChange(t, changeOf(membership.OpTransferLeader, 3))
		if asked := n.campaigns(); !slices.Equal(asked, []uint64{3}) {
			t.Errorf("asked members %v to campaign, want member 3", asked)
		}
		n.replicateTo(t, 2*int(n.electionTimeoutTicks()), 2, 3)
		if err := resultOf(request); err != errNoResult || n.last() != before {
			t.Fatalf("until the timeout: %v, and %d new entries; want no result and no entries", err, n.last()-before)
		}

		if takesOver {
			n.take(t, message(raftpb.MsgHeartbeat, 3, n.leadership.Term+1))
		} else {
			n.replicateTo(t, 1, 2, 3)
		}
		if err := resultOf(request); !errors.Is(err, want) {
			t.Errorf("the target takes over: %v: the transfer returned %v, want %v", takesOver, err, want)
		}
	}
}

// A leader that is asked to remove itself tries only once to transfer leadership. Then it proposes the removal.
func TestLeaderRemovesItself(t *testing.T) {
	n := newLeader(t)
	n.startChange(t, changeOf(membership.OpRemove, 1))
	n.replicateTo(t, 3*changeRetryTicks, 2, 3)
	if asked := n.campaigns(); len(asked) != 1 || !n.table().IsRemoved(1) {
		t.Errorf("asked members %v to campaign, and the members are %v; want one request, and members 2 and 3",
			asked, n.table().IDs())
	}
}

// The leader promotes the learners that have requested it and have caught up. A learner that is behind does not delay
// the others, and a promotion does not displace a change that is in progress.
func TestLearnersArePromoted(t *testing.T) {
	n := restoreTestNode(t, func(disk *storage.Loaded) {
		withMembers(6, 3)(disk)
		disk.Snap.Members.Members[1].Promote = true // member 2, which is already a voter
		disk.Snap.Members.Members[3].Promote = true // member 4, which never responds
		disk.Snap.Members.Members[5].Promote = true
	})
	n.connected = true
	n.lead(t)
	n.replicateTo(t, 1, 2, 3, 5, 6)
	update := n.startChange(t, change(membership.OpUpdate, membership.Member{ID: 2, Level: 1}))
	n.replicateTo(t, 3, 2, 3, 5, 6)
	if err := resultOf(update); err != nil {
		t.Errorf("the change that was in progress returned %v, want success", err)
	}
	if got, want := n.voters(), []uint64{1, 2, 3, 6}; !slices.Equal(got, want) {
		t.Errorf("the voters are %v, want %v", got, want)
	}
}

// A committed change in raft's older format is rejected, even if its data is valid in the newer one.
func TestChangeInOldFormat(t *testing.T) {
	n := newTestNode(t)
	applied := n.ApplyChange(&raftpb.Entry{Type: raftpb.EntryConfChange.Enum(), Data: marshal(t, removalOf3(t))})
	if !errors.Is(applied.Err, errs.Unsupported) {
		t.Errorf("applying the change returned %v, want %v", applied.Err, errs.Unsupported)
	}
}
