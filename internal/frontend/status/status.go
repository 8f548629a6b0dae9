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
	"errors"
	"fmt"
	"net/http"
	"sync"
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
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/space"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/quota"
	"pontoon/internal/data/replica"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/proposal"
)

// Path is where members get each other's status. It is on the peer port, because a member may be unable to reach
// another member's client port.
const Path = "/pontoon/status"

// Options are the parts of the member that a Reporter uses.
type Options struct {
	Config  *config.Config
	Version string
	Log     *zap.Logger

	Raft   *wait.Value[consensus.RaftStatus] // published by the raft loop
	State  *fsm.Shared                       // published by the state machine
	Health *wait.Value[consensus.Health]     // published by the Reporter

	Loop      Loop
	Reads     *consensus.ReadQueue
	Proposals *proposal.Queue
	Read      func(context.Context) error // performs a linearizable read, as a client would

	Data  *replica.Replica
	Quota *quota.Monitor
	Disk  Disk

	Created bool // this process has created the cluster, if it has only one member

	Backups func() *api.BackupStatus // returns nil if backups are turned off; does not block
}

// Loop is the raft loop.
type Loop interface {
	// PeerStatuses returns what the loop knows about each member, by ID. It fails if ctx ends before the loop responds.
	PeerStatuses(ctx context.Context) (map[uint64]consensus.PeerStatus, error)
	// QueuedProposals returns the number of commands that are waiting for the loop.
	QueuedProposals() int
}

// Disk reports the sizes of the data directory, in bytes.
type Disk interface {
	Files() (space.Files, error)
}

// PeerGetter decodes the JSON response to a GET request on a peer's port into response. It fails if the peer does
// not respond within a second, not counting the first DNS lookup of its host.
type PeerGetter func(ctx context.Context, id types.ID, path string, response any) error

// Reporter implements frontend.Health. Its methods may be called concurrently, except for Connect and SetSelf, which
// are called before the member serves requests.
type Reporter struct {
	o       Options
	started time.Time
	getPeer PeerGetter
	self    membership.Member // what this member announces

	healthMu  sync.Mutex    // serializes changes to Options.Health
	alerts    chan struct{} // capacity 1: another member has sent an immediate poll
	fullPolls atomic.Int64  // consecutive polls in which this member was out of space but a majority was not

	claims chan uint64 // capacity 1: the argument of Claimed
	claim  claim       // owned by MonitorAvailability

	voters atomic.Pointer[map[uint64]report] // the result of the latest poll, or nil before the first
}

// New returns the Reporter of a member that starts now.
func New(o Options) *Reporter {
	o.Health.Store(consensus.Health{BecameOutdated: make(chan struct{})})
	return &Reporter{o: o, started: time.Now(), alerts: make(chan struct{}, 1), claims: make(chan uint64, 1)}
}

// updateHealth applies a change to Options.Health, and publishes the result if it differs.
func (r *Reporter) updateHealth(change func(*consensus.Health)) {
	r.healthMu.Lock()
	defer r.healthMu.Unlock()

	before := r.o.Health.Load()
	now := before
	change(&now)
	if now == before {
		return
	}

	if before.Outdated != nil && now.Outdated == nil {
		now.BecameOutdated = make(chan struct{})
	}
	r.o.Health.Store(now)
	if before.Outdated == nil && now.Outdated != nil {
		close(now.BecameOutdated) // after Store, so that the requests that this ends can see the reason
	}
}

// Connect sets how to reach the other members.
func (r *Reporter) Connect(get PeerGetter) { r.getPeer = get }

// SetSelf sets the URLs and the name of this member. The member table has them only once there is a leader.
func (r *Reporter) SetSelf(m membership.Member) { r.self = m }

// SetStopping records that this member is shutting down. The readiness check then fails, and a leader prefers other
// members when it transfers leadership.
func (r *Reporter) SetStopping() {
	r.updateHealth(func(h *consensus.Health) { h.Stopping = true })
}

// ServePeer responds to another member's request for Path.
func (r *Reporter) ServePeer(w http.ResponseWriter, req *http.Request) {
	// Omit the default headers, which an idle cluster would keep sending.
	w.Header()["Content-Type"] = nil
	w.Header()["Date"] = nil
	response := r.answerPoll(req.URL.RawQuery, r.Status(req.Context()))
	_ = json.NewEncoder(w).Encode(response) // fails only if the peer has disconnected
}

func (r *Reporter) table() *membership.Table { return r.o.Raft.Load().Members }

func (r *Reporter) diverged() bool { return r.o.State.Status.Load().Diverged() }

// Leader returns the ID of the leader, or zero if none is known.
func (r *Reporter) Leader() uint64 { return r.o.Raft.Load().Lead }

// Describe returns a member as clients see it.
func (r *Reporter) Describe(m membership.Member) api.Member {
	role := api.RoleVoter
	if m.Learner {
		role = api.RoleLearner
	}
	if m.ID == r.self.ID {
		m.Name = r.self.Name
		m.EtcdURLs = r.self.EtcdURLs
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

// InstanceIDs implements frontend.Cluster.
func (r *Reporter) InstanceIDs() (ids []uint64) {
	for _, m := range r.table().Members {
		if m.InstanceID != 0 {
			ids = append(ids, m.InstanceID)
		}
	}
	return ids
}

var roles = map[raft.StateType]string{raft.StateLeader: api.RoleLeader, raft.StateFollower: api.RoleFollower}

// Status returns what this member knows about itself and its peers.
func (r *Reporter) Status(ctx context.Context) api.Status {
	awaitsRestore, restoreErr := r.awaitsRestore(ctx)
	applied := r.o.State.Status.Load() // first, so that it is not ahead of the commit index
	now := r.o.Raft.Load()
	members := now.Members
	role := cmp.Or(roles[now.State], api.RoleCandidate)
	if m, ok := members.Get(r.o.Config.ID); !ok || m.Learner {
		role = api.RoleLearner
	}
	data := r.o.Data.Summary()
	files, _ := r.o.Disk.Files() // the space monitor reports the error
	limits := r.o.Quota.StateLimits()
	return api.Status{
		ID:              r.o.Config.ID,
		ClusterID:       fmt.Sprintf("%016x", members.ClusterID),
		Role:            role,
		Leader:          now.Lead,
		LeaderSince:     now.Since.UTC().Truncate(time.Millisecond),
		Term:            now.Term,
		Vote:            now.Vote,
		CommittedIndex:  now.Committed,
		AppliedIndex:    applied.Applied,
		LastIndex:       now.Last,
		LastTerm:        now.LastTerm,
		SnapshotIndex:   now.SnapshotIndex,
		Revision:        data.Revision,
		CompactRevision: data.Compacted,
		Keys:            int64(data.Keys),
		History:         data.History,
		Sizes: api.Sizes{
			StateBytes:       data.Bytes,
			DataBytes:        r.o.Quota.Data(),
			MaxDataBytes:     r.o.Config.MaxDataBytes,
			DataLimitBytes:   r.o.Quota.MaxData(),
			WALBytes:         files.Log,
			SnapshotBytes:    files.Snapshot + files.NextSnapshot,
			DiskLimitBytes:   limits.Disk,
			VolumeLimitBytes: limits.Volume,
		},
		MemoryBytes:    host.UsedMemory(),
		DiskFreeBytes:  files.Free,
		SyncSeconds:    now.SyncTime.Seconds(),
		LeaderPriority: r.o.Config.LeaderPriority,
		Shortage:       r.o.Quota.Shortage(),
		Version:        r.o.Version,
		Commit:         build.GetRevision(),
		Level:          members.Level(),
		Upgrade:        r.UpgradeAdvice(),
		Flags:          r.o.Config.CommonFlags(),
		EtcdURL:        cmp.Or(r.self.EtcdURLs...),
		Backups:        r.o.Backups(),
		Diverged:       applied.Diverged(),
		Unavailable:    r.o.Health.Load().Unavailable != nil,
		CommitStalled:  now.CommitStalled,
		Problems:       append(r.problems(), restoreProblems(awaitsRestore, restoreErr)...),
		UptimeSeconds:  time.Since(r.started).Seconds(),
		Peers:          r.peers(ctx, members),

		AwaitingRestore:     awaitsRestore,
		PeerPortUnprotected: r.peerPortUnprotected(),
		PeerTLSProblems:     logging.CountFailures(r.o.Log, errs.PeerTLS),
	}
}

// peers returns the status of the other members. The result has only their IDs and roles if the raft loop does not
// respond.
func (r *Reporter) peers(ctx context.Context, members *membership.Table) []api.Peer {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	statuses, _ := r.o.Loop.PeerStatuses(ctx) // Live reports a loop that does not respond

	peers := []api.Peer{} // never null in JSON
	for _, m := range members.Members {
		if m.ID == r.o.Config.ID {
			continue
		}
		status, known := statuses[m.ID]
		peer := api.Peer{ID: m.ID, Role: r.Describe(m).Role, MatchIndex: status.Match, Active: status.Alive}
		if known && status.LastContact >= 0 {
			peer.LastContact = time.Now().Add(-status.LastContact).UTC().Truncate(time.Millisecond)
		}
		peers = append(peers, peer)
	}
	return peers
}

// MemberStatus returns the status of any member. It returns errs.MemberNotFound for an unknown ID, and
// errs.MemberUnreachable if a round trip to the member takes longer than a second.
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
		return st, &errs.Error{Err: errors.Join(errs.MemberUnreachable, err), Detail: err.Error()}
	}
	return st, nil
}

// Raft returns the cluster ID and, as in etcd, the term of the last applied entry. The current term of a member that is
// cut off can exceed the majority's, and Patroni rejects members with a lower term than it has seen.
func (r *Reporter) Raft() (cluster, term uint64) {
	return r.o.Raft.Load().Members.ClusterID, r.o.Data.Term.Load()
}

// DataLoss returns an error that names a member that has lost committed entries, or nil if none is known.
func (r *Reporter) DataLoss() error { return r.o.Raft.Load().Loss.Problem() }

// Full reports whether the cluster rejects writes for lack of disk space or memory.
func (r *Reporter) Full() bool { return r.o.Quota.Full() }
