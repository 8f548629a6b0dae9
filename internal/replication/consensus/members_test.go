package consensus

import (
	"errors"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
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
