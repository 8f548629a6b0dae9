// Package status reports the state of a member: its status, its health checks and its gauges. It also decides whether
// the member is available to clients.
//
// All of it works without a leader and without the raft loop, so that operators can see what is wrong. Information that
// only the loop has is omitted if the loop does not respond within a second.
package status

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	build "github.com/prometheus/common/version"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/host"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/quota"
	"pontoon/internal/data/replica"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/fsm"
)

// Path is where members get each other's status. It is on the peer port, because a member may be unable to reach
// another member's client port.
const Path = "/pontoon/status"

// Options are the parts of the member that a Reporter reads.
type Options struct {
	Config  *config.Config
	Version string
	Raft    *consensus.Rules
	State   *fsm.ApplyStatus
	Data    *replica.Replica
	Quota   *quota.Monitor
	Disk    Disk
	Log     *zap.Logger
	// Outdated is set to an error while the member cannot confirm that its data is current, so that requests stop waiting.
	Outdated *wait.Value[error]

	RunOnLoop   func(context.Context, func()) error // runs a function on the raft loop, and waits for it
	Read        func(context.Context) error         // performs a linearizable read
	Queued      func() int                          // returns the number of commands in proposeC
	PauseLeases func(paused bool)                   // stops or restarts the lease clock
}

// Disk reports the sizes of the data directory, in bytes.
type Disk interface {
	Sizes() (walBytes, snapBytes int64)
	FreeBytes() (int64, error)
}

// PeerGetter decodes the JSON response to a GET request on a peer's port into response. It fails if the peer does
// not respond within a second, not counting the first DNS lookup of its host.
type PeerGetter func(ctx context.Context, id types.ID, path string, response any) error

// Reporter implements frontend.Health. Its methods may be called concurrently, except for Connect and SetSelf, which
// are called before the member serves requests.
type Reporter struct {
	o        Options
	started  time.Time
	stopping atomic.Bool
	getPeer  PeerGetter
	self     membership.Member // what this member announces

	alerts      chan struct{} // capacity 1: another member has sent an immediate poll
	unavailable wait.Value[error]
	fullPolls   atomic.Int64 // consecutive polls in which this member was out of space but a majority was not
}

// New returns the Reporter of a member that starts now.
func New(o Options) *Reporter {
	return &Reporter{o: o, started: time.Now(), alerts: make(chan struct{}, 1)}
}

// Connect sets how to reach the other members.
func (r *Reporter) Connect(get PeerGetter) { r.getPeer = get }

// SetSelf sets the URLs and the name of this member. The member table has them only once there is a leader.
func (r *Reporter) SetSelf(m membership.Member) { r.self = m }

// SetStopping records that this member is shutting down. The readiness check then fails, and a leader prefers other
// members when it transfers leadership.
func (r *Reporter) SetStopping() {
	r.stopping.Store(true)
	r.o.Raft.SetUnavailable(true)
}

// ServePeer responds to another member's request for Path.
func (r *Reporter) ServePeer(w http.ResponseWriter, req *http.Request) {
	w.Header()["Content-Type"], w.Header()["Date"] = nil, nil // an idle cluster would keep sending them
	response := r.answerPoll(req.URL.RawQuery, r.Status(req.Context()))
	_ = json.NewEncoder(w).Encode(response) // fails only if the peer has disconnected
}

func (r *Reporter) table() *membership.Table { return r.o.Raft.Status.Members.Load() }

func (r *Reporter) diverged() bool { return r.o.State.Consistency.Load() == consistency.Diverged }

// Leader returns the ID of the leader, or zero if none is known.
func (r *Reporter) Leader() uint64 { return r.o.Raft.Status.Soft.Load().Lead }

// Describe returns a member as clients see it.
func (r *Reporter) Describe(m membership.Member) api.Member {
	role := api.RoleVoter
	if m.Learner {
		role = api.RoleLearner
	}
	if m.ID == r.self.ID {
		m.Name, m.EtcdURLs = r.self.Name, r.self.EtcdURLs
	}
	return api.Member{
		ID:        m.ID,
		PeerURLs:  r.o.Config.Schemes(m.PeerURLs),
		ClientURL: m.ClientURL,
		EtcdURLs:  m.EtcdURLs,
		Name:      m.Name,
		Role:      role,
		Leader:    m.ID == r.Leader(),
	}
}

// Members returns the member table as this member knows it.
func (r *Reporter) Members() []api.Member {
	out := []api.Member{} // never null in JSON
	for _, m := range r.table().Members {
		out = append(out, r.Describe(m))
	}
	return out
}

var roles = map[raft.StateType]string{raft.StateLeader: api.RoleLeader, raft.StateFollower: api.RoleFollower}

// Status returns what this member knows about itself and its peers.
func (r *Reporter) Status(ctx context.Context) api.Status {
	members, view := r.table(), r.o.Raft.Status
	soft := view.Soft.Load()
	role := cmp.Or(roles[soft.State], api.RoleCandidate)
	if m, ok := members.Get(r.o.Config.ID); !ok || m.Learner {
		role = api.RoleLearner
	}
	data := r.o.Data.Summary()
	walBytes, snapshotBytes := r.o.Disk.Sizes()
	diskFree, _ := r.o.Disk.FreeBytes() // zero if the system does not report it
	return api.Status{
		ID:              r.o.Config.ID,
		ClusterID:       fmt.Sprintf("%016x", members.ClusterID),
		Role:            role,
		Leader:          soft.Lead,
		LeaderSince:     soft.Since.UTC().Truncate(time.Millisecond),
		Term:            soft.Term,
		Vote:            soft.Vote,
		CommittedIndex:  view.Committed.Load(),
		AppliedIndex:    r.o.State.Applied.At(),
		LastIndex:       view.Last.Load(),
		LastTerm:        view.LastTerm.Load(),
		SnapshotIndex:   view.Snapshot.Load(),
		Revision:        data.Revision,
		CompactRevision: data.Compacted,
		Keys:            int64(data.Keys),
		Sizes: api.Sizes{
			StateBytes:     data.Bytes,
			DataBytes:      r.o.Quota.Data(),
			MaxDataBytes:   r.o.Config.MaxDataBytes,
			DataLimitBytes: r.o.Quota.MaxData(),
			WALBytes:       walBytes,
			SnapshotBytes:  snapshotBytes,
		},
		MemoryBytes:    host.UsedMemory(),
		DiskFreeBytes:  diskFree,
		SyncSeconds:    r.syncTime().Seconds(),
		LeaderPriority: r.o.Config.LeaderPriority,
		Shortage:       r.o.Quota.Shortage(),
		Version:        r.o.Version,
		Commit:         build.GetRevision(),
		Level:          members.Level(),
		Flags:          r.o.Config.CommonFlags(),
		EtcdURL:        cmp.Or(r.self.EtcdURLs...),
		Diverged:       r.diverged(),
		Problems:       r.problems(),
		UptimeSeconds:  time.Since(r.started).Seconds(),
		Peers:          r.peers(ctx, members),
	}
}

// peers returns the status of the other members.
func (r *Reporter) peers(ctx context.Context, members *membership.Table) []api.Peer {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	out := []api.Peer{}
	for _, m := range members.Members {
		if m.ID != r.o.Config.ID {
			out = append(out, api.Peer{ID: m.ID, Role: r.Describe(m).Role})
		}
	}
	complete := slices.Clone(out) // belongs to the loop, which may be late
	if err := r.o.RunOnLoop(ctx, func() {
		for i := range complete {
			p := &complete[i]
			known := r.o.Raft.Peer(p.ID)
			p.MatchIndex, p.Active = known.Match, known.Alive
			if known.LastContact >= 0 {
				p.LastContact = time.Now().Add(-known.LastContact).UTC().Truncate(time.Millisecond)
			}
		}
	}); err != nil {
		return out
	}
	return complete
}

// MemberStatus returns the status of any member. It returns errs.MemberNotFound for an unknown ID, and
// errs.MemberUnreachable if the member does not respond within a second.
func (r *Reporter) MemberStatus(ctx context.Context, id uint64) (api.Status, error) {
	return r.getStatus(ctx, id, Path)
}

func (r *Reporter) getStatus(ctx context.Context, id uint64, path string) (st api.Status, err error) {
	if id == r.o.Config.ID {
		return r.Status(ctx), nil
	}
	if r.table().Index(id) < 0 {
		return st, errs.MemberNotFound
	}
	if err := r.getPeer(ctx, types.ID(id), path, &st); err != nil {
		return st, fmt.Errorf("%w: %w", errs.MemberUnreachable, err)
	}
	return st, nil
}

// Raft returns the cluster ID and the current term.
func (r *Reporter) Raft() (cluster, term uint64) {
	return r.table().ClusterID, r.o.Raft.Status.Soft.Load().Term
}

// DataLoss returns an error that names a member that has lost committed entries, or nil if none is known.
func (r *Reporter) DataLoss() error { return r.o.Raft.Status.Loss.Load().Problem() }

// Full reports whether the cluster rejects writes for lack of disk space or memory.
func (r *Reporter) Full() bool { return r.o.Quota.Full() }
