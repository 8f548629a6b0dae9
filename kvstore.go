package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/quota"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/httpapi"
	"pontoon/internal/frontend/status"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
)

const maxPastReads = 4 // concurrent reads of older revisions; more wait until their deadline

// kvstore is the store that handlers use: it proposes commands and waits for their results, reads, and watches.
// Only the state machine writes the data, and handlers read it under its lock. Values are never modified, so what a
// handler has read stays valid after the lock is released.
type kvstore struct {
	*status.Reporter // status, health checks and availability

	node    *raftNode
	state   *fsm.ApplyStatus
	data    *replica.Replica
	quota   *quota.Monitor
	cfg     config.Config
	log     *zap.Logger
	atStart uint64     // the last entry known to be committed when this member started: reads wait until it is applied
	failC   chan error // capacity 1: why no further entry can be applied
}

// dataDir is what the store and its state machine need from the data directory.
type dataDir interface {
	fsm.Disk
	status.Disk
}

// newKVStore returns the store for handlers and, separately, the state machine that applies commits.
func newKVStore(n *raftNode, loaded *storage.Loaded, disk dataDir) (*kvstore, *fsm.FSM) {
	s := &kvstore{
		node:    n,
		state:   n.state,
		cfg:     n.cfg,
		log:     n.log,
		data:    &replica.Replica{State: loaded.State, PastReads: make(chan struct{}, maxPastReads), Stopped: n.doneC},
		quota:   &quota.Monitor{DiskReserve: n.cfg.DiskReserve, MaxHeap: n.cfg.MaxHeap()},
		atStart: loaded.Hard.GetCommit(),
		failC:   make(chan error, 1),
	}
	s.Reporter = status.New(status.Options{
		Config:      &s.cfg,
		Version:     version,
		Raft:        n.raft,
		State:       s.state,
		Data:        s.data,
		Quota:       s.quota,
		Disk:        disk,
		Log:         n.log,
		Outdated:    &n.outdated,
		RunOnLoop:   n.runOnLoop,
		Read:        func(ctx context.Context) error { return s.Sync(ctx, frontend.ReadOptions{}) },
		Queued:      func() int { return len(n.proposeC) },
		PauseLeases: func(paused bool) { n.tasks.Add(func() { n.raft.PauseLeases(paused) }) },
	})
	s.quota.SetMaxData(s.cfg.MaxDataBytes)
	s.state.Watches.SetLimit(access.MaxWatches)
	s.state.Watches.SetLargest(s.cfg.CapBuffer(watch.MaxLargeBytes))
	machine := fsm.New(fsm.Options{
		Config:           n.cfg,
		Disk:             disk,
		Status:           n.state,
		Data:             s.data,
		Quota:            s.quota,
		Proposals:        n.proposals,
		Log:              n.log,
		Metrics:          n.met,
		Now:              func() time.Time { return n.time() },
		RecordSnapshot:   s.recordSnapshot,
		WithdrawSnapshot: func() { n.tasks.Add(n.raft.WithdrawSnapshot) },
		TickDue:          func() { n.tasks.Add(n.raft.ProposeTick) },
		CheckpointDue:    func() { n.tasks.Add(n.raft.ProposeCheckpoint) },
		Superseded:       func(latest kv.BatchID) { n.tasks.Add(func() { n.renewIncarnation(latest) }) },
	}, n.Table(), loaded)
	machine.StartWriter = func(h storage.SnapshotHeader, state *kv.State) { go machine.WriteSnapshot(h, state) }
	return s, machine
}

// Propose gives one command to raft and waits for its result. It returns when the command is durable on a majority of
// the members, committed, and applied here. Any error other than errs.CommitTimeout means that the command did not take
// effect and never will.
func (s *kvstore) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	outdated, err := s.node.outdated.Watch()
	if err == nil {
		c, err = s.check(ctx, c)
	}
	if err != nil {
		return kv.Result{}, err
	}
	// The leader renews leases in memory if it can. This needs a round trip, but no log entry.
	if _, ok := s.data.KeepAliveInMemory(c); ok {
		if err := s.node.linearize(ctx, c.Lease); err != nil {
			return kv.Result{}, fmt.Errorf("%w: %w", errs.CommitTimeout, err)
		}
		if r, ok := s.data.KeepAliveInMemory(c); ok {
			return r, nil
		}
	}
	if err := s.quota.Check(c); err != nil && !s.quota.InMargin(err, c, s.data.Growth) {
		return kv.Result{}, err
	}
	s.node.met.Proposals.Inc()
	p := proposal.New(c)
	if err := s.node.proposals.Offer(p); err != nil {
		return kv.Result{}, err
	}
	select {
	case s.node.proposeC <- p:
		select {
		case <-p.Done():
			return p.Outcome()
		case <-ctx.Done():
		case <-outdated:
		case <-s.node.doneC:
		}
		return s.abandonProposal(p)
	case <-ctx.Done():
	case <-outdated:
	case <-s.node.doneC:
	}
	s.node.proposals.Withdraw(p)
	s.node.met.Failed.Inc()
	return kv.Result{}, s.notProposed()
}

// abandonProposal stops waiting for a proposal, and returns what is known about its outcome.
func (s *kvstore) abandonProposal(p *proposal.Proposal) (kv.Result, error) {
	s.node.met.Failed.Inc()
	r, err := p.Abandon()
	if errors.Is(err, errs.NotProposed) {
		err = s.notProposed()
	}
	return r, err
}

// check returns the command to propose, or an error if it must not be executed now.
func (s *kvstore) check(ctx context.Context, c *kv.Command) (*kv.Command, error) {
	if s.waitForIndex(ctx, &s.state.Applied, s.node.view.Snapshot.Load()) != nil { // a snapshot is being loaded
		return nil, s.notProposed()
	}
	if err := s.state.WaitUntilConsistent(ctx); err != nil {
		return nil, err
	}
	if t := s.node.Table(); c.Level() > t.Level() {
		if t.ClusterLevel == 0 {
			return nil, errs.NewCluster
		}
		return nil, fmt.Errorf("%w yet: it requires level %d, but the cluster stays at level %d until all members are upgraded",
			errs.Unsupported, c.Level(), t.Level())
	}
	c, ok := s.data.Authorize(c)
	if !ok {
		return nil, errs.Forbidden
	}
	return c, s.data.CheckLimits(ctx, c, s.FreshTokens)
}

// notProposed returns why a command was not given to raft.
func (s *kvstore) notProposed() error {
	select {
	case <-s.node.doneC:
		return errs.Stopping
	default:
	}
	if s.Leader() == raft.None {
		return errs.NoLeader
	}
	return cmp.Or(s.node.outdated.Load(), errs.NotProposed)
}

// readCommits runs the state machine until commitC is closed.
func (s *kvstore) readCommits(commitC <-chan *fsm.Commit, machine *fsm.FSM) {
	for {
		select {
		case c, ok := <-commitC:
			if !ok {
				return
			}
			if err := machine.Process(c); err != nil {
				s.failC <- err
			}
		case <-s.node.snapReqC:
			machine.Snapshot()
		case written := <-machine.Written:
			machine.SnapshotEnded(written)
		case broken := <-machine.Broken:
			machine.MarkBroken(broken)
		}
	}
}

// recordSnapshot has the raft loop record a snapshot. If it cannot, the process ends.
func (s *kvstore) recordSnapshot(written fsm.Snapshot) (oldest uint64, ok bool) {
	done := make(chan uint64, 1)
	s.node.recordSnapshot(written, func(oldest uint64) { done <- oldest })
	select {
	case oldest = <-done:
		return oldest, true
	case <-s.node.doneC:
		return 0, false
	}
}

// linearize returns when this member has every write that was acknowledged before, and the leader has renewed leases.
func (n *raftNode) linearize(ctx context.Context, leases ...int64) error {
	outdated, err := n.outdated.Watch()
	if err != nil {
		return err
	}
	b := n.reads.Join(leases...)
	select {
	case <-outdated:
		return cmp.Or(n.outdated.Load(), errs.Outdated)
	case <-b.Done():
		return b.Err()
	case <-ctx.Done():
		if n.view.Soft.Load().Lead == raft.None {
			return errs.NoLeader
		}
		return errs.ReadTimeout
	case <-n.doneC:
		return errs.Stopping
	}
}

// Sync returns when the data is as new as o requires. It returns an error for a revision that does not exist yet;
// kv.View returns one for a revision that is no longer known.
func (s *kvstore) Sync(ctx context.Context, o frontend.ReadOptions) error {
	if !o.Stale {
		if _, err := s.Unavailable(); err != nil {
			return err
		}
		if err := s.node.linearize(ctx); err != nil {
			return err
		}
	}
	if err := s.waitForIndex(ctx, &s.state.Revision, uint64(o.MinRevision)); err != nil {
		return err
	}
	if s.state.Applied.At() == 0 { // a stale read on a member that has no data yet
		return errs.NoState
	}
	if err := s.waitForIndex(ctx, &s.state.Applied, max(s.atStart, s.node.view.Snapshot.Load())); err != nil {
		return err
	}
	return s.state.WaitUntilConsistent(ctx)
}

// waitForIndex returns when this member has applied a revision, or a log entry.
func (s *kvstore) waitForIndex(ctx context.Context, x *wait.Index, target uint64) error {
	if x.At() >= target {
		return nil
	}
	reached := make(chan struct{})
	defer x.Call(target, func() { close(reached) })()
	select {
	case <-reached:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: this member has applied no more than revision %d yet", errs.ReadTimeout, s.state.Revision.At())
	case <-s.node.doneC:
		return errs.Stopping
	}
}

// Get reads one key.
func (s *kvstore) Get(ctx context.Context, key string, o frontend.ReadOptions) (kv.Entry, int64, error) {
	if err := s.Sync(ctx, o); err != nil {
		return kv.Entry{}, 0, err
	}
	return s.data.Get(ctx, key, o.Revision)
}

// Read calls f with the data. If whole is set, f gets a copy-on-write clone, so it may take a long time.
func (s *kvstore) Read(ctx context.Context, o frontend.ReadOptions, whole bool, f func(*kv.View) error) error {
	if err := s.Sync(ctx, o); err != nil {
		return err
	}
	return s.data.Read(ctx, o.Revision, whole, f)
}

// export writes all keys to w, including every write that was acknowledged before the call.
func (s *kvstore) export(ctx context.Context, w io.Writer) error {
	short, cancel := context.WithTimeout(ctx, s.cfg.MaxTimeout) // the log then shows why there is no backup
	defer cancel()
	// Unlike a linearizable Sync, this works on a member that is out of space. The backup may go to another disk.
	if err := cmp.Or(s.node.linearize(short), s.Sync(short, frontend.ReadOptions{Stale: true})); err != nil {
		return err
	}
	return s.data.Read(ctx, 0, true, func(v *kv.View) error { return httpapi.WriteExport(ctx, w, v) })
}

// History returns the changes that are still known.
func (s *kvstore) History(ctx context.Context, o frontend.ReadOptions) (kv.History, error) {
	if err := s.Sync(ctx, o); err != nil {
		return kv.History{}, err
	}
	return s.data.History(), nil
}

// Leases returns up to limit leases in the order of their IDs. Their remaining time is extrapolated from the last tick.
func (s *kvstore) Leases(
	ctx context.Context, from int64, limit int, o frontend.ReadOptions,
) (page []frontend.LeaseInfo, more bool, err error) {
	if err := s.Sync(ctx, o); err != nil {
		return nil, false, err
	}
	names := 0
	s.data.RLock()
	defer s.data.RUnlock()
	now := s.state.Clock.Load().Now(s.node.time())
	s.data.State.AscendLeases(from, frontend.MaxLeaseKeys, func(l kv.Lease, keys []string) bool {
		if more = len(page) == limit || names > frontend.MaxListedKeys; more {
			return false
		}
		page = append(page, frontend.LeaseInfo{Lease: l, Remaining: l.Remaining(now), Keys: keys})
		names += len(keys)
		return true
	})
	return page, more, nil
}

// Subscribe starts a watch at the current data of this member; with initial, it also returns that data. It does not
// hold the data's lock, because the hub may be busy with a large revision. If the watcher misses changes as a result,
// Subscribe tries again. After ten attempts it returns a closed watcher, and the client starts over.
func (s *kvstore) Subscribe(f watch.Filter, initial bool) (*watch.Watcher, kv.History, *kv.View, error) {
	const attempts = 10
	if err := s.state.CheckConsistent(); err != nil {
		return nil, kv.History{}, nil, err
	}
	for attempt := 1; ; attempt++ {
		h, st := s.data.History(), (*kv.State)(nil)
		if initial {
			st = s.data.Clone()
			h = st.History()
		}
		w, err := s.state.Watches.Add(f, h.Revision())
		if err != nil {
			return nil, h, nil, err
		}
		now := s.data.History()
		if missed := now.Compacted() > h.Revision(); attempt < attempts && (missed || w.IsCut()) {
			w.Close()
			continue
		}
		if now.Revision() > h.Revision() {
			s.state.SignalChanges() // the state machine has not seen this watcher
		}
		if !initial {
			return w, h, nil, nil
		}
		v, err := st.View(0)
		return w, h, v, err
	}
}

// dispatch delivers every change to the watchers, in order, until ctx ends. It reads them from the history in the data,
// so the state machine never waits for it. Changes that do not fit into the history are handed to the hub (Hub.Keep).
func (s *kvstore) dispatch(ctx context.Context) {
	defer s.state.Watches.Close()
	next := s.state.Revision.At() + 1
	for {
		select {
		case <-s.state.Changes:
		case <-ctx.Done():
			return
		}
		switch s.state.Consistency.Load() {
		case consistency.Suspect:
			continue // there is another signal when it is resolved
		case consistency.Diverged:
			s.state.Watches.Lost()
			continue
		}
		next = s.fanOut(next)
	}
}

// fanOut publishes the changes from revision next, and returns the revision to continue from.
func (s *kvstore) fanOut(next uint64) uint64 {
	h := s.data.History()
	s.state.Watches.PublishHistory(h, int64(next))
	return uint64(h.Revision()) + 1
}

// Tokens, for package access.

func (s *kvstore) Token(name string) (kv.Token, bool) { return s.data.Token(name) }
func (s *kvstore) Tokens() []kv.Token                 { return s.data.Tokens() }
func (s *kvstore) NeedsToken() bool                   { return s.data.NeedsToken() }
func (s *kvstore) NextFence() uint64                  { return s.data.NextFence() }

// FreshTokens returns when this member knows all tokens that were created before the call.
func (s *kvstore) FreshTokens(ctx context.Context) error { return s.node.linearize(ctx) }

// manageHistory calls limitHistory once a second, until ctx ends.
func (s *kvstore) manageHistory(ctx context.Context) {
	var policy quota.Retention
	for wait.Sleep(ctx, time.Second) == nil {
		s.limitHistory(ctx, &policy)
	}
}

// limitHistory proposes a command if the history must be shorter or can be longer.
func (s *kvstore) limitHistory(ctx context.Context, policy *quota.Retention) {
	s.data.RLock()
	c := policy.Next(s.node.time(), s.data.State, s.quota.MaxData())
	s.data.RUnlock()
	if c == nil || s.Leader() != s.cfg.ID {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.DefaultTimeout)
	defer cancel()
	if _, err := s.Propose(ctx, c); err != nil {
		s.log.Debug("could not limit the history", zap.Error(err))
	}
}
