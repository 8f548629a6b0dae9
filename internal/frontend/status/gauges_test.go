package status

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/metrics"
	"pontoon/internal/base/space"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/quota"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/proposal"
)

type fixedDisk struct{}

func (fixedDisk) Files() (space.Files, error) {
	return space.Files{Log: 7000, Snapshot: 8000, Free: 9000}, nil
}

// stoppedLoop is a raft loop that does not respond.
type stoppedLoop struct{}

func (stoppedLoop) QueuedProposals() int { return 17 }

func (stoppedLoop) PeerStatuses(context.Context) (map[uint64]consensus.PeerStatus, error) {
	return nil, errs.Stopping
}

// idleReporter returns the reporter of member 1, whose raft loop does not run.
func idleReporter() *Reporter {
	r := New(Options{
		Config:    new(config.Default()),
		Version:   "v",
		Log:       logging.TrackFailures(zap.NewNop()),
		Raft:      &wait.Value[consensus.RaftStatus]{},
		State:     fsm.NewShared(nil),
		Health:    &wait.Value[consensus.Health]{},
		Loop:      stoppedLoop{},
		Reads:     consensus.NewReadQueue(),
		Proposals: proposal.NewQueue(1, 1, 1, func() {}),
		Data:      &replica.Replica{State: kv.NewState()},
		Quota:     &quota.Monitor{},
		Disk:      fixedDisk{},
		Backups:   func() *api.BackupStatus { return nil },
	})
	r.setMembers(nil, 0)
	return r
}

// setMembers publishes the members and the leader, as the raft loop would.
func (r *Reporter) setMembers(members []membership.Member, leader uint64) {
	r.o.Raft.Store(consensus.RaftStatus{SoftState: consensus.SoftState{Lead: leader}, Members: &membership.Table{Members: members}})
}

// distinctReporter returns the reporter of a learner for which no two numbers are the same by accident.
func distinctReporter(t *testing.T) *Reporter {
	r := idleReporter()
	members := []membership.Member{{ID: 1, Learner: true}, {ID: 2}, {ID: 3}, {ID: 4}}
	r.o.Raft.Store(consensus.RaftStatus{
		SoftState:     consensus.SoftState{Lead: 2, Vote: 3, Term: 12},
		Members:       &membership.Table{ClusterID: 0xabc, ClusterLevel: 6, Members: members},
		Committed:     75,
		Last:          80,
		LastTerm:      11,
		SnapshotIndex: 50,
		AliveVoters:   2,
		CommitStalled: true,
		SyncTime:      250 * time.Millisecond,
		Stall:         &consensus.Stall{Members: []uint64{4}},
	})
	r.o.State.Status.Store(fsm.ApplyStatus{Applied: 60})
	quota := r.o.Quota
	r.o.Config.MaxDataBytes, quota.DiskReserve = 500, 1000
	quota.SetMaxData(300)
	quota.SetData(400)
	quota.SetDisk(2000)
	logging.Task{Message: "a task failed", Hint: "fix it"}.Report(r.o.Log, errs.Stopping)
	var b kv.Batch
	for _, key := range strings.Split("abcdaaaaa", "") {
		b.Commands = append(b.Commands, kv.Command{Op: kv.OpPut, Key: key, Value: []byte("value")})
	}
	b.Commands = append(b.Commands, kv.Command{Op: kv.OpDropHistory, Revision: 7}, kv.Command{Op: kv.OpGrant, TTL: time.Hour})
	r.o.Data.State.Apply(60, &b, nil)
	if _, err := r.o.State.Watches.Add(watch.Filter{}, 9); err != nil {
		t.Fatal(err)
	}
	return r
}

// The status command needs the count to tell a member's own problems from those that a peer may have caused.
func TestStatusCountsPeerTLSProblems(t *testing.T) {
	r := distinctReporter(t)
	others := len(r.Status(t.Context()).Problems)
	logging.Task{Name: "peer TLS"}.Report(r.o.Log, errs.PeerTLS)

	got := r.Status(t.Context())
	if got.PeerTLSProblems != 1 || len(got.Problems) != others+1 {
		t.Errorf("%d of the problems %q are TLS problems, want 1 of %d", got.PeerTLSProblems, got.Problems, others+1)
	}
}

func TestStatusValues(t *testing.T) {
	r := distinctReporter(t)
	got := r.Status(t.Context())
	want := api.Status{
		ID: 1, ClusterID: "0000000000000abc", Role: "learner", Leader: 2, Vote: 3, Term: 12, LastTerm: 11, Level: 6,
		SnapshotIndex: 50, AppliedIndex: 60, CommittedIndex: 75, LastIndex: 80, Revision: 9, CompactRevision: 7, Keys: 4,
		Sizes: api.Sizes{
			StateBytes: 24, DataBytes: 400, MaxDataBytes: 500, DataLimitBytes: 300, WALBytes: 7000, SnapshotBytes: 8000,
		},
		Flags: map[string]string{
			"election-ticks": "5", "heartbeat": "100ms", "history-bytes": "32MiB",
			"await-restore": "not set",
			"listen-etcd":   "", "listen-health": "", "max-level": "not set", "max-value-bytes": "1MiB",
		},
		DiskFreeBytes: 9000, SyncSeconds: 0.25, LeaderPriority: 50, Version: "v", CommitStalled: true,
		History:     api.HistoryStatus{Bytes: r.o.Data.State.History().Bytes()},
		Peers:       []api.Peer{{ID: 2, Role: "voter"}, {ID: 3, Role: "voter"}, {ID: 4, Role: "voter"}},
		MemoryBytes: got.MemoryBytes, Commit: got.Commit, UptimeSeconds: got.UptimeSeconds, Problems: got.Problems,
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
	if last := got.Problems[len(got.Problems)-1]; !strings.HasPrefix(last, "a task failed") || got.History.Bytes == 0 {
		t.Errorf("problems %q, history %+v", got.Problems, got.History)
	}
	r.o.Data.Term.Store(11) // nothing of the current term has been applied
	if cluster, term := r.Raft(); cluster != 0xabc || term != 11 {
		t.Errorf("cluster %x, term %d", cluster, term)
	}
	if m := r.Members(); m[0].Leader || !m[1].Leader || m[0].Role != "learner" {
		t.Errorf("members: %+v", m)
	}
}

func TestGaugeValues(t *testing.T) {
	reg := prometheus.NewRegistry()
	r := distinctReporter(t)
	metrics.Register(reg, r.Gauges)
	all, err := reg.Gather()
	got := map[string]float64{}
	for _, m := range all {
		got[strings.TrimPrefix(m.GetName(), "pontoon_")] = m.Metric[0].Gauge.GetValue()
	}
	for name, want := range map[string]float64{
		"has_leader": 1, "is_leader": 0, "term": 12, "level": 6, "voters": 3, "connected_voters": 2, "stalled_members": 1,
		"applied_index": 60, "committed_index": 75, "apply_lag_entries": 15, "proposals_queued": 17, "is_learner": 1,
		"disk_low": 0, "disk_free_bytes": 2000, "disk_reserve_bytes": 1000, "disk_sync_seconds": 0.25,
		"memory_low": 1, "data_bytes": 400, "max_data_bytes": 300, "recovering": 0, "diverged": 0, "watches": 1,
		"keys": 4, "revision": 9, "compact_revision": 7, "state_bytes": 24, "leases": 1, "idempotency_results": 0,
		"failing_tasks": 1, "history_start_timestamp_seconds": 0, "history_bytes": float64(r.o.Data.State.History().Bytes()),
	} {
		if value, ok := got[name]; !ok || value != want {
			t.Errorf("%s is %v, want %v; exists: %v, %v", name, value, want, ok, err)
		}
	}
}

// A member is recovering from its start without data until it has its final role.
func TestRecoveringGauge(t *testing.T) {
	r := idleReporter()
	cfg := r.o.Config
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
		r.setMembers(x.members, 0)
		if got := r.Gauges().Recovering; got != x.want {
			t.Errorf("%s: Recovering is %t, want %t", x.name, got, x.want)
		}
		if problems := r.problems(); strings.Contains(strings.Join(problems, ""), "not caught up") != x.want {
			t.Errorf("%s: the problems are %q, want %q among them: %t", x.name, problems, "not caught up", x.want)
		}
	}
}

// Requests that are waiting end each time the member becomes outdated, and for no other change of its health.
func TestBecameOutdated(t *testing.T) {
	r := idleReporter()
	isClosed := func(c <-chan struct{}) bool {
		select {
		case <-c:
			return true
		default:
			return false
		}
	}
	for range 2 {
		waiting := r.o.Health.Load().BecameOutdated
		r.SetStopping()
		r.fullPolls.Store(minFullPolls)
		r.decide(false)
		if isClosed(waiting) {
			t.Fatal("requests have ended although the member is not outdated")
		}

		r.decide(true)
		r.setMembers(nil, 2) // changes the reason
		r.decide(true)
		if !isClosed(waiting) {
			t.Fatal("requests keep waiting although the member is outdated")
		}
		r.decide(false)
	}
}
