package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	build "github.com/prometheus/common/version"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/access"
	"pontoon/internal/consensus"
	"pontoon/internal/consistency"
	"pontoon/internal/errs"
	"pontoon/internal/etcd"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/httpd"
	"pontoon/internal/join"
	"pontoon/internal/logging"
	"pontoon/internal/membership"
	"pontoon/internal/memory"
	"pontoon/internal/metrics"
	"pontoon/kv"
)

// Limits of the APIs.
const (
	maxExports     = 8         // concurrent exports, each of which holds a clone of the data; more get 429
	maxTxnBytes    = 4 << 20   // body of a transaction
	maxClientBytes = 256 << 20 // each: requests in progress, and responses that clients have not read; more get 429
)

// serveHTTPAPI sets up what is served on each port: the HTTP API, etcd's API, and requests from peers. The handlers in
// package httpd (see its routes.go) call the methods of kvstore.
func (s *server) serveHTTPAPI(reg *prometheus.Registry) (err error) {
	cfg, log := &s.cfg, s.log
	limits := frontend.Limits{
		MaxKeyBytes: cfg.MaxKeyBytes, MaxValueBytes: cfg.MaxValueBytes, MaxTxnBytes: maxTxnBytes,
		DefaultTimeout: cfg.DefaultTimeout, MaxTimeout: cfg.MaxTimeout,
		MaxConns: s.clientConns, MaxInFlight: cfg.MaxInFlight, MaxExports: maxExports,
		Memory: access.NewMemory(cfg.CapBuffer(maxClientBytes)),
	}
	access := s.access()
	if cfg.AuditLog != "" {
		if s.audit, err = os.OpenFile(cfg.AuditLog, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600); err != nil {
			return fmt.Errorf("audit log: %w; fix --audit-log", err)
		}
		access.Audit = s.audit
	}
	counts, gathered := httpd.NewMetrics(reg, access), prometheus.Gatherers{s.tr, reg}
	handler := httpd.New(s.store, limits, access, counts, gathered, log)
	peers := &http.Server{
		Handler:           s.tr.Handler(s.peerHandlers()),
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    64 << 10,
		ErrorLog:          logging.ErrorLog(log),
	}
	s.ports = append(s.ports,
		port{peers, s.peerListener, false},
		port{conns.NewServer(handler, log), s.clientListener, true})
	if cfg.ListenHealth != "" {
		health, err := httpd.ListenHealth(cfg.ListenHealth)
		if err != nil {
			return err
		}
		s.ports = append(s.ports, port{httpd.NewHealthServer(s.store, limits, counts, gathered, log), health, false})
	}
	if cfg.ListenEtcd != "" {
		l, err := s.listenClients(cfg.ListenEtcd, "--listen-etcd", etcd.TLS)
		if err != nil {
			return err
		}
		s.store.etcdURL = cfg.EtcdURL(l.Addr())
		s.ports = append(s.ports, port{etcd.New(cfg.ID, s.store, s.disk, access, limits, log), l, true})
	}
	return nil
}

// access returns the rules for admitting clients. With certificates of another authority, there is no root token: a
// client's certificate can contain the name of its token instead.
func (s *server) access() *access.Access {
	a := &access.Access{Tokens: s.store, Log: s.log}
	if s.clientID == nil {
		a.Hosts, a.Local = s.cfg.KnownHosts(), !s.cfg.Insecure
		return a
	}
	a.Root, a.Cluster, a.Trusts, a.Open = s.clientID.Tokens, s.cfg.ClusterToken, s.clientID.Trusts, s.cfg.Insecure
	if a.Open {
		a.Hosts = s.cfg.KnownHosts()
	}
	return a
}

// statusPath is where a member gets the status of a peer, on the peer port, because it may be unable to reach the
// client port.
const statusPath = "/pontoon/status"

// peerHandlers returns the handlers for requests on the peer port that the transport does not handle itself.
func (s *server) peerHandlers() map[string]http.HandlerFunc {
	return map[string]http.HandlerFunc{
		"GET " + statusPath: func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(s.store.Status(r.Context())) // fails only if the peer has disconnected
		},
		"POST " + join.Path: s.serveJoin,
	}
}

// serveJoin adds a new member to the member table if necessary, and responds with the table.
func (s *server) serveJoin(w http.ResponseWriter, r *http.Request) {
	var req join.Request
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<10)).Decode(&req)
	if err == nil {
		_, err = s.node.changeMembers(r.Context(), req.Change())
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	s.tr.WriteInfo(w, r)
}

// Membership changes. Package membership has their rules. Only the leader knows which members are alive and which have
// caught up, so a member forwards the request to it.

// changeMembers has the leader make a change, and returns when this member knows about it. made is false if there was
// nothing to change. If the leader fails before it has responded, the next one gets the request: a change has no effect
// the second time.
func (n *raftNode) changeMembers(ctx context.Context, c membership.Change) (made bool, err error) {
	c.Version = membership.ChangeVersion
	unknown := false // a leader may have made the change
	for {
		err = n.linearize(ctx) // so there is a leader, and this member's table is not outdated
		if !unknown && errors.Is(err, errs.NoLeader) {
			return false, err
		}
		if err == nil {
			if now, ok := n.Table().Get(c.Member.ID); ok && c.Op == membership.OpUpdate {
				c.Was = &now
			}
			err = n.askLeader(ctx, c)
		}
		switch {
		case err == nil, errors.Is(err, membership.ErrNoChange):
			if late := n.linearize(ctx); late != nil {
				n.log.Debug("a membership change was made, but is not known here yet", zap.Error(late))
			}
			return unknown || err == nil, nil
		case errors.Is(err, errs.CommitTimeout), unknown && errors.Is(err, errs.Stopping):
			unknown = true
		case errors.Is(err, errs.NoLeader), errors.Is(err, errs.ReadTimeout), errors.Is(err, membership.ErrConflict):
		default:
			return false, err
		}
		select {
		case <-time.After(n.cfg.TickInterval / 10):
			continue
		case <-n.doneC:
		case <-ctx.Done():
		}
		if unknown {
			return false, errs.CommitTimeout
		}
		return false, errs.NotProposed
	}
}

// askLeader has the current leader make a change. It returns errs.NoLeader if no leader has received it, and
// errs.CommitTimeout if the outcome is unknown.
func (n *raftNode) askLeader(ctx context.Context, c membership.Change) error {
	changed := n.view.Soft.Changed()
	leader := n.view.Soft.Load().Lead
	switch leader {
	case raft.None:
		return errs.NoLeader
	case n.cfg.ID:
		return n.Change(ctx, c)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	response := make(chan error, 1)
	// goroutine: peer-query
	go func() { response <- n.tr.Change(ctx, types.ID(leader), c) }()
	select {
	case err := <-response:
		return err
	case <-changed: // the former leader may hang
		return errs.CommitTimeout
	}
}

// Change makes a change if this member is the leader. Its errors are those of askLeader.
func (n *raftNode) Change(ctx context.Context, c membership.Change) error {
	change := consensus.NewChange(ctx, c)
	select {
	case n.confChangeC <- change:
	case <-ctx.Done():
		return errs.MembershipInProgress
	case <-n.doneC:
		return errs.NoLeader
	}
	select {
	case err := <-change.Done():
		return err
	case <-ctx.Done():
		return errs.CommitTimeout
	}
}

// AddMember adds a member as a learner, which the leader promotes to voter when it has caught up: a voter without data
// would only weaken the quorum.
func (s *kvstore) AddMember(ctx context.Context, spec api.MemberAdd) (api.Member, bool, error) {
	url, err := membership.ParseURL(spec.PeerURL)
	if err != nil {
		return api.Member{}, false, fmt.Errorf("%w: peer URL: %v", errs.BadRequest, err)
	}
	made, err := s.node.changeMembers(ctx, membership.Change{Op: membership.OpAdd,
		Member: membership.Member{ID: spec.ID, PeerURLs: []string{url}, Learner: true, Promote: !spec.Learner}})
	if err != nil {
		return api.Member{}, false, err
	}
	m, ok := s.node.Table().Get(cmp.Or(spec.ID, s.node.Table().IDByURL(url))) // the leader may have chosen the ID
	if !ok {
		return api.Member{}, false, errs.CommitTimeout // this member did not learn about it in time
	}
	return s.describe(m), made, nil
}

// RemoveMember removes a member. It is not an error if there is none with this ID.
func (s *kvstore) RemoveMember(ctx context.Context, id uint64, force bool) error {
	change := membership.Change{Op: membership.OpRemove, Member: membership.Member{ID: id}, Force: force}
	_, err := s.node.changeMembers(ctx, change)
	return err
}

// UpdateMember changes the peer URL of a member.
func (s *kvstore) UpdateMember(ctx context.Context, id uint64, peerURL string) error {
	url, err := membership.ParseURL(peerURL)
	if err != nil {
		return fmt.Errorf("%w: peer URL: %v", errs.BadRequest, err)
	}
	change := membership.Change{Op: membership.OpUpdate, Member: membership.Member{ID: id, PeerURLs: []string{url}}}
	_, err = s.node.changeMembers(ctx, change)
	return err
}

// PromoteMember makes a learner a voter, if it has caught up.
func (s *kvstore) PromoteMember(ctx context.Context, id uint64) error {
	_, err := s.node.changeMembers(ctx, membership.Change{Op: membership.OpPromote, Member: membership.Member{ID: id}})
	return err
}

// TransferLeader transfers leadership, and returns when this member knows the new leader.
func (s *kvstore) TransferLeader(ctx context.Context, to uint64) error {
	change := membership.Change{Op: membership.OpTransferLeader, Member: membership.Member{ID: to}}
	_, err := s.node.changeMembers(ctx, change)
	if errors.Is(err, errs.CommitTimeout) {
		return errs.TransferTimeout
	}
	return err
}

// Status. All of it works without a leader and without the raft loop, so that operators can see what is wrong. What
// only the loop knows is omitted if it does not respond within a second.

func (s *kvstore) describe(m membership.Member) api.Member {
	role := api.RoleVoter
	if m.Learner {
		role = api.RoleLearner
	}
	return api.Member{
		ID:        m.ID,
		PeerURLs:  s.cfg.Schemes(m.PeerURLs),
		ClientURL: m.ClientURL,
		Role:      role,
		Leader:    m.ID == s.Leader(),
	}
}

// Members returns the member table as this member knows it.
func (s *kvstore) Members() []api.Member {
	out := []api.Member{} // never null in JSON
	for _, m := range s.node.Table().Members {
		out = append(out, s.describe(m))
	}
	return out
}

var roles = map[raft.StateType]string{raft.StateLeader: api.RoleLeader, raft.StateFollower: api.RoleFollower}

// Status returns what this member knows about itself and its peers.
func (s *kvstore) Status(ctx context.Context) api.Status {
	members, view := s.node.Table(), s.node.view
	soft := view.Soft.Load()
	role := cmp.Or(roles[soft.State], api.RoleCandidate)
	if m, ok := members.Get(s.cfg.ID); !ok || m.Learner {
		role = api.RoleLearner
	}
	s.data.RLock()
	data := s.data.State
	revision, compacted, keys, stateBytes := data.Revision(), data.History().Compacted(), data.Len(), data.Bytes()
	s.data.RUnlock()
	walBytes, snapshotBytes := s.disk.Sizes()
	diskFree, _ := s.disk.FreeBytes() // 0 if the system does not report it
	return api.Status{
		ID:              s.cfg.ID,
		ClusterID:       fmt.Sprintf("%016x", members.ClusterID),
		Role:            role,
		Leader:          soft.Lead,
		LeaderSince:     soft.Since.UTC().Truncate(time.Millisecond),
		Term:            soft.Term,
		Vote:            soft.Vote,
		CommittedIndex:  view.Committed.Load(),
		AppliedIndex:    s.state.Applied.At(),
		LastIndex:       view.Last.Load(),
		LastTerm:        view.LastTerm.Load(),
		SnapshotIndex:   view.Snapshot.Load(),
		Revision:        revision,
		CompactRevision: compacted,
		Keys:            int64(keys),
		Sizes: api.Sizes{
			StateBytes: stateBytes, DataBytes: s.quota.Data(), MaxDataBytes: s.cfg.MaxDataBytes,
			WALBytes: walBytes, SnapshotBytes: snapshotBytes,
		},
		MemoryBytes:   memory.Used(),
		DiskFreeBytes: diskFree,
		Version:       version,
		Commit:        build.GetRevision(),
		Level:         members.Level(),
		EtcdURL:       s.etcdURL,
		Diverged:      s.state.Consistency.Load() == consistency.Diverged,
		Problems:      s.problems(),
		UptimeSeconds: time.Since(s.started).Seconds(),
		Peers:         s.peers(ctx, members),
	}
}

// peers returns the status of the other members.
func (s *kvstore) peers(ctx context.Context, members *membership.Table) []api.Peer {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	out := []api.Peer{}
	for _, m := range members.Members {
		if m.ID != s.cfg.ID {
			out = append(out, api.Peer{ID: m.ID, Role: s.describe(m).Role})
		}
	}
	complete := slices.Clone(out) // belongs to the loop, which may be late
	if err := s.node.runOnLoop(ctx, func() {
		for i := range complete {
			p := &complete[i]
			known := s.node.raft.Peer(p.ID)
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

// MemberStatus returns the status of any member.
func (s *kvstore) MemberStatus(ctx context.Context, id uint64) (st api.Status, err error) {
	if id == s.cfg.ID {
		return s.Status(ctx), nil
	}
	if s.node.Table().Index(id) < 0 {
		return st, errs.MemberNotFound
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := s.getPeer(ctx, types.ID(id), statusPath, &st); err != nil {
		return st, fmt.Errorf("%w: %w", errs.MemberUnreachable, err)
	}
	return st, nil
}

// Raft returns the cluster ID and the current term.
func (s *kvstore) Raft() (cluster, term uint64) {
	return s.node.Table().ClusterID, s.node.view.Soft.Load().Term
}

// Full reports whether writes are rejected for lack of disk space or memory.
func (s *kvstore) Full() bool { return s.quota.DiskLow() || s.quota.MemoryLow() }

// errDuplicateMember means that all members ignore the writes of this process.
var errDuplicateMember = errors.New("another process is using this member's ID: stop it, then restart this member")

const checkMajority = "check that a majority of the members is running and connected"

// localChecks returns the health checks that do not wait. Those of Live come first.
func (s *kvstore) localChecks() []frontend.Check {
	var state, id error
	if s.state.Consistency.Load() == consistency.Diverged {
		state = errs.Diverged
	}
	s.data.RLock()
	if s.node.proposals.Superseded(s.data.State.LatestBatch(s.cfg.ID)) {
		id = errDuplicateMember
	}
	s.data.RUnlock()
	stall := s.node.view.Stall.Load()
	return []frontend.Check{
		{Name: "data matches other members", Err: state,
			Hint: "restart it, so that it rebuilds its data; if this happens again, test the machine's memory"},
		{Name: "unique member ID", Err: id},
		{Name: "log complete", Err: s.node.raft.Recovery().Err(),
			Hint: "check that the other members are running, and wait; if no leader is elected, see pontoon recover --help"},
		{Name: "space for writes", Err: s.quota.Problem(), NonFatal: true},
		{Name: "writes succeed", Err: s.node.proposals.Problem(s.cfg.DefaultTimeout)},
		{Name: "log entries reach other members", Err: stall.Problem(), NonFatal: !stall.BlocksWrites()},
	}
}

// problems returns what an operator should fix, and how.
func (s *kvstore) problems() (out []string) {
	var leader error
	if s.Leader() == raft.None {
		leader = errs.NoLeader
	}
	for _, c := range append(s.localChecks(), frontend.Check{Err: leader, Hint: checkMajority}) {
		if c.Err != nil {
			out = append(out, c.Problem())
		}
	}
	return out
}

// Live returns the checks that a restart of this process could fix.
func (s *kvstore) Live(ctx context.Context) []frontend.Check {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	loop := frontend.Check{
		Name: "raft loop",
		Err:  s.node.runOnLoop(ctx, func() {}),
		Hint: "its disk may hang: check the log of the machine",
	}
	return append([]frontend.Check{loop}, s.localChecks()[:2]...)
}

// Checks returns the checks that decide whether this member should receive traffic.
func (s *kvstore) Checks(ctx context.Context) []frontend.Check {
	out := append(s.Live(ctx), s.localChecks()[2:]...)
	var stopping, behind error
	if s.stopping.Load() {
		stopping = errs.Stopping
	}
	// A read takes as long as a round of replication, and the leader promotes a learner by the same rule.
	timeout := s.cfg.ElectionTimeout()
	switch m, ok := s.node.Table().Get(s.cfg.ID); {
	case !ok || m.Learner && m.Promote:
		behind = errors.New("this member has not caught up yet, and does not vote")
	case !m.Learner:
		timeout += time.Second // there may be an election
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return append(out,
		frontend.Check{Name: "not shutting down", Err: stopping},
		frontend.Check{Name: "caught up", Err: behind},
		frontend.Check{Name: "linearizable read", Err: s.Sync(ctx, frontend.ReadOptions{}), Hint: checkMajority},
	)
}

// gauges returns the current values for /metrics.
func (s *kvstore) gauges() metrics.State {
	view, table := s.node.view, s.node.Table()
	soft, committed, applied := view.Soft.Load(), view.Committed.Load(), s.state.Applied.At()
	watches := s.state.Watches.Len() // without the lock, as the hub may be busy
	s.data.RLock()
	defer s.data.RUnlock()
	st := s.data.State
	return metrics.State{
		HasLeader: soft.Lead != raft.None, IsLeader: soft.Lead == s.cfg.ID, Term: soft.Term,
		Voters: len(table.Voters()), Level: table.Level(), ConnectedVoters: view.AliveVoters.Load(),
		CommittedIndex: committed, AppliedIndex: applied, ApplyLag: max(0, int64(committed-applied)),
		DiskLow: s.quota.DiskLow(), DiskFreeBytes: s.quota.DiskFree(), DiskReserveBytes: s.quota.DiskReserve,
		StalledMembers: view.Stall.Load().Len(), MemoryLow: s.quota.MemoryLow(), DataBytes: s.quota.Data(), MaxDataBytes: s.quota.MaxData(),
		Recovering: s.node.raft.Recovery().Active(), Diverged: s.state.Consistency.Load() == consistency.Diverged,
		Keys: st.Len(), Revision: st.Revision(), CompactRevision: st.History().Compacted(), StateBytes: st.Bytes(),
		Leases: st.Leases(), IdempotencyResults: st.Kept(), Watches: watches,
		ProposalsQueued: len(s.node.proposeC),
	}
}

// Tokens, for package httpd.

func (s *kvstore) Token(name string) (kv.Token, bool) { return s.data.Token(name) }
func (s *kvstore) Tokens() []kv.Token                 { return s.data.Tokens() }
func (s *kvstore) NeedsToken() bool                   { return s.data.NeedsToken() }

// FreshTokens returns when this member knows all tokens that were created before the call.
func (s *kvstore) FreshTokens(ctx context.Context) error { return s.node.linearize(ctx) }
