package status

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/quota"
	"pontoon/internal/data/replica"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/storage"
)

// A member is recovering from its start without data until it has its final role.
func TestRecoveringGauge(t *testing.T) {
	cfg := config.Default()
	raft, err := consensus.New(consensus.Options{Config: cfg, Reads: consensus.NewReadQueue(), Logger: zap.NewNop()},
		&storage.Loaded{Hard: &raftpb.HardState{}})
	if err != nil {
		t.Fatal(err)
	}
	r := New(Options{
		Config: &cfg, Raft: raft, State: fsm.NewApplyStatus(nil), Data: &replica.Replica{State: kv.NewState()},
		Quota: &quota.Monitor{}, Queued: func() int { return 0 },
	})
	for _, x := range []struct {
		name    string
		members []membership.Member
		want    bool
	}{
		{"before the first snapshot", nil, true},
		{"before the promotion", []membership.Member{{ID: cfg.ID, Learner: true, Promote: true}}, true},
		{"a permanent learner", []membership.Member{{ID: cfg.ID, Learner: true}}, false},
		{"a voter", []membership.Member{{ID: cfg.ID}, {ID: cfg.ID + 1, Learner: true, Promote: true}}, false},
	} {
		raft.Status.Members.Store(&membership.Table{Members: x.members})
		if got := r.Gauges().Recovering; got != x.want {
			t.Errorf("%s: %v", x.name, got)
		}
	}
}
