// Package consensus drives etcd's raft library, and adds the rules that Pontoon needs: which messages raft may see,
// when proposals and reads are given to it, and how members are changed. It does no I/O. It assumes, as raft does,
// that no member forgets what it has synced; package recovery ensures this. Raft is used like etcd's RawNode:
//
//	r.Tick()                    // at a fixed interval
//	r.Step(m)                   // a message from a peer, after Check
//	r.Propose()                 // what is waiting: commands, reads, a membership change
//	rd := r.Ready()             // send rd.Messages, then save rd.HardState, rd.Entries and rd.Snapshot, with one sync
//	r.Saved(rd)                 // now r.Acks may be sent
//	r.Advance(rd)
//
// All methods of Raft belong to one goroutine, the raft loop, except Check and CheckSnapshot. Others read Status.
//
//	raft.go       Raft, the state that its parts share (core), and the cycle from Ready to Advance
//	check.go      checks of a message that do not need the raft loop
//	step.go       which messages raft may see, and which replies wait for the disk
//	propose.go    proposals of clients; own.go has those that a member makes on its own
//	reads.go      linearizable reads; readindex.go combines them into batches
//	members.go    membership changes and leadership transfers
//	peers.go      which members are alive, and how much of the log they have
//	stall.go      followers that receive heartbeats, but no log entries
//	memlog.go     the log in memory; snapshots.go decides how much of it followers need
//
// "The thesis" in comments is Diego Ongaro, Consensus: Bridging Theory and Practice (Stanford, 2014).
package consensus

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/metrics"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
)

const (
	maxUncommitted     = 64 << 20 // bytes of proposals that raft holds before it drops new ones
	maxInflightAppends = 256      // append messages in flight to one follower
)

// Peers is what Raft needs from the other members.
type Peers interface {
	// Connected reports whether there is a connection to a peer.
	Connected(id uint64) bool
	// Reconnect replaces the connections to a peer.
	Reconnect(id uint64)
	// Send sends messages without waiting. It may drop any of them.
	Send([]*raftpb.Message)
}

// Options are the settings and dependencies of Raft.
type Options struct {
	Config          config.Config
	Peers           Peers
	Proposals       *proposal.Queue // commands of this member's clients
	Reads           *ReadQueue
	Tasks           *wait.TaskQueue // runs functions in the next round of the loop
	RequestSnapshot func()          // asks the state machine to write a snapshot, because a follower needs one
	Logger          *zap.Logger
	Limited         *zap.Logger // rate-limited, for events that peers can cause at will
	Metrics         *metrics.Events
	Now             func() time.Time // used to measure durations, and to reject impossible incarnations

	// Published by the state machine:
	Applied     *wait.Index // last entry that the data shows: reads wait for it
	Clock       *atomic.Pointer[leaseclock.Reading]
	Report      *atomic.Pointer[consistency.Report]
	Consistency *wait.Value[consistency.Status]
}

// RaftStatus is what the raft loop publishes for other goroutines. Each field is atomic, but they are not updated
// together, so two fields may be from different moments.
//
// Committed is updated by Ready, and Last only by Saved. So Committed can exceed Last while entries that a majority
// already has are being written to this disk. Last can decrease, when a new leader replaces uncommitted entries.
type RaftStatus struct {
	Soft        wait.Value[SoftState]
	Members     atomic.Pointer[membership.Table] // as of the last committed change
	Committed   atomic.Uint64                    // last committed entry
	Last        atomic.Uint64                    // last entry on this disk
	LastTerm    atomic.Uint64                    // its term
	Snapshot    atomic.Uint64                    // last entry in the newest snapshot
	AliveVoters atomic.Int64
	Stall       atomic.Pointer[Stall] // followers that receive no log entries, or nil
}

func (v *RaftStatus) setLast(index, term uint64) {
	v.Last.Store(index)
	v.LastTerm.Store(term)
}

// SoftState is what raft calls soft state, with its term.
type SoftState struct {
	Lead, Term, Vote uint64 // Vote is the member that this one voted for in Term, if any
	State            raft.StateType
	Since            time.Time // when Lead last changed on this member
}

// leadership is the soft state as of the last Ready. A message that raft has stepped since then may have changed the
// real state, so rules that need the present role or term ask raft itself (see isLeader).
type leadership struct {
	SoftState
	since uint64 // tick of the last change of leader

	// committedTerm is the term of the last entry that was published to the state machine, or installed with a
	// snapshot.
	//
	// A new leader has every committed entry, but does not know which of its entries are committed until it has
	// committed one of its own term (the thesis, 3.6.2 and 6.4). Once committedTerm equals Term, its commit index
	// covers all that earlier leaders have committed. The member table is then current as well, because membership
	// changes are applied before Published is called. Reads, membership changes and checkpoints wait for this.
	committedTerm uint64
}

// core is the state that the parts of Raft share.
type core struct {
	Options
	Status *RaftStatus
	node   *raft.RawNode
	memLog *MemLog // the log in memory, from which followers are sent entries

	ticks      uint64
	leadership leadership
}

// Raft is a RawNode with Pontoon's rules.
type Raft struct {
	*core
	*tracker
	proposer proposer
	reader   reader
	changer  changer
	stalls   stallDetector

	leasesPaused bool
	unsaved      unsaved
	snapshots    snapshots
	own          ownProposals
}

// New restores raft from the data on disk. Nothing is sent before Begin.
func New(o Options, disk *storage.Loaded) (*Raft, error) {
	cfg := &o.Config
	o.Reads.clock = o.Now
	c := &core{Options: o, Status: &RaftStatus{}}
	r := &Raft{core: c, tracker: newTracker(c)}
	r.proposer, r.reader, r.changer = proposer{core: c}, reader{core: c, leases: &r.own.ticks}, changer{core: c, tracker: r.tracker}
	r.stalls = stallDetector{core: c, tracker: r.tracker, followers: map[uint64]*follower{}}
	r.snapshots.sending = map[uint64]uint64{}
	r.own.ticks.Interval = cfg.TickInterval
	r.leadership.Term, r.leadership.Vote = disk.Hard.GetTerm(), disk.Hard.GetVote()
	r.leadership.committedTerm = disk.Snap.Term
	if disk.State != nil {
		r.snapshots.stateBytes = disk.State.Bytes()
	}
	members := disk.Snap.Members
	if members == nil { // a joining member that waits for its first snapshot
		members = &membership.Table{ClusterID: disk.Meta.ClusterID}
	}
	r.Status.Members.Store(members)
	r.Status.Soft.Store(r.leadership.SoftState)
	r.Status.Snapshot.Store(disk.Snap.Index)
	r.Status.setLast(disk.Last(), disk.LastTerm())
	r.Status.Committed.Store(disk.Hard.GetCommit())
	if err := r.restoreLog(disk); err != nil {
		return nil, err
	}
	node, err := raft.NewRawNode(&raft.Config{
		ID:                        cfg.ID,
		ElectionTick:              cfg.ElectionTicks,
		HeartbeatTick:             1,
		Storage:                   r.memLog,
		Applied:                   disk.Snap.Index,
		MaxSizePerMsg:             uint64(cfg.MaxAppendBytes),
		MaxCommittedSizePerReady:  uint64(cfg.CapBuffer(16 * cfg.MaxAppendBytes)),
		MaxUncommittedEntriesSize: uint64(cfg.CapBuffer(maxUncommitted)),
		MaxInflightMsgs:           maxInflightAppends,
		MaxInflightBytes:          uint64(cfg.CapBuffer(16 * cfg.MaxAppendBytes)),
		CheckQuorum:               true,
		PreVote:                   true,
		StepDownOnRemoval:         true,
		Logger:                    logging.Raft{Logger: o.Logger},
	})
	if err != nil {
		return nil, fmt.Errorf("start raft: %w", err)
	}
	r.node = node
	return r, nil
}

func (r *Raft) restoreLog(disk *storage.Loaded) error {
	r.memLog = newMemLog(r.Status.Members.Load, r.WantSnapshot)
	r.memLog.maxHeld = min(r.memLog.maxHeld, r.Config.MaxReplay())
	if disk.Snap.Index > 0 {
		if err := r.memLog.ApplySnapshot(disk.Snap.Raft()); err != nil {
			return fmt.Errorf("restore snapshot: %w", err)
		}
	}
	if err := errors.Join(r.memLog.SetHardState(disk.Hard), r.memLog.Append(disk.Entries)); err != nil {
		return fmt.Errorf("restore log: %w", err)
	}
	return nil
}

// RawNode returns raft itself. It is only for tests, which use it to bypass the rules of this package.
func (r *Raft) RawNode() *raft.RawNode { return r.node }

// MemLog returns the log in memory. It is only for tests.
func (r *Raft) MemLog() *MemLog { return r.memLog }

// Begin is called once, before anything else happens.
func (r *Raft) Begin() { r.campaignIfSoleVoter() }

// Tick is called every Config.TickInterval.
func (r *Raft) Tick() {
	r.ticks++
	r.proposer.dropped = false
	r.node.Tick()
	if r.memLog.TrimDue(r.ticks) {
		r.trimLog()
	}
	r.failWithoutLeader()
	r.proposer.repropose()
	r.reader.retry(false)
	if clock := r.Clock.Load(); clock != nil {
		r.own.ticks.Note(clock, r.Now())
	}
	r.ProposeTick()
	r.ProposeCheckpoint()
	r.watchVoters()
	r.stalls.tick()
	r.changer.promoteLearners()
	r.logNoLeader()
}

// PauseLeases stops or restarts the lease clock. It has an effect only while this member is the leader.
func (r *Raft) PauseLeases(paused bool) { r.leasesPaused = paused }

// ReportUnreachable tells raft that messages to a peer were lost.
func (r *Raft) ReportUnreachable(id uint64) { r.node.ReportUnreachable(id) }

// Ticks is the number of ticks since the start.
func (r *Raft) Ticks() uint64 { return r.ticks }

// Propose gives raft everything that is waiting.
func (r *Raft) Propose() {
	r.proposer.propose()
	r.changer.propose()
	r.reader.request()
}

// ReadyToPropose reports whether raft can take a command now.
func (r *Raft) ReadyToPropose() bool { return r.proposer.readyToPropose() && r.proposer.canOpenBatch() }

// ReadyToRead reports whether raft can take a ReadIndex request now.
func (r *Raft) ReadyToRead() bool { return r.canRead() && r.Reads.CanRequest(r.ticks) }

// Busy reports whether there is work that no channel will signal.
func (r *Raft) Busy() bool {
	return r.node.HasReady() || len(r.unsaved.acks) > 0 ||
		r.proposer.readyToPropose() &&
			(len(r.proposer.parked) > 0 || r.Proposals.Waiting() > 0 && r.proposer.canOpenBatch()) ||
		r.canRead() && r.Reads.Pending(r.ticks)
}

// failWithoutLeader returns an error for requests that have waited for a leader for an election timeout.
func (r *Raft) failWithoutLeader() {
	old := func(since uint64) bool {
		return r.leadership.Lead == raft.None && r.ticks-since > uint64(2*r.Config.ElectionTicks)
	}
	r.Proposals.FailOlder(old, errs.NoLeader)
	r.Reads.Refuse(old, errs.NoLeader)
}

// Close returns an error for everything that is still waiting.
func (r *Raft) Close() {
	r.Proposals.FailOlder(func(uint64) bool { return true }, errs.Stopping)
	r.changer.abort()
	r.Reads.Close(errs.Stopping)
}

// Ready is what raft has decided. The caller sends Messages, publishes OnDisk, saves HardState, Entries and Snapshot,
// calls Saved, and publishes Fresh.
type Ready struct {
	Messages []*raftpb.Message // may be sent while the disk is working
	OnDisk   []*raftpb.Entry   // committed, and already on this disk
	Fresh    []*raftpb.Entry   // committed, and on this disk once Entries are saved

	HardState *raftpb.HardState // empty if unchanged
	Entries   []*raftpb.Entry
	Snapshot  *raftpb.Snapshot // empty if there is none

	// SendAcks requests that Acks are sent right after the save. Otherwise they are sent with the next messages.
	SendAcks bool

	raft raft.Ready
}

// HasReady reports whether Ready has something to do.
func (r *Raft) HasReady() bool { return r.node.HasReady() }

// Ready returns what to do next. The caller must call Saved and then Advance before it steps another message.
func (r *Raft) Ready() Ready {
	rd := r.node.Ready()
	if rd.SoftState != nil || !raft.IsEmptyHardState(rd.HardState) {
		r.updateLeadership(rd)
	}
	if len(rd.Entries) > 0 {
		r.Proposals.BatchDelay.Appends(rd.Entries[len(rd.Entries)-1].GetIndex(), r.Now())
	}
	early, late := r.splitByDurability(rd.Messages)
	changes := slices.ContainsFunc(rd.CommittedEntries, membership.IsChange)
	if changes {
		// A removed member stops as soon as it learns about its removal. So the commit must be on this disk before.
		early, late = nil, append(early, late...)
	}
	out := Ready{HardState: rd.HardState, Entries: rd.Entries, Snapshot: rd.Snapshot, raft: rd}
	out.Messages = append(r.Acks(), early...)
	out.OnDisk, out.Fresh = r.splitCommitted(rd)
	out.SendAcks = changes || len(out.Fresh) > 0 // this round may be the last, or wait for the state machine
	r.unsaved.next = late
	return out
}

// updateLeadership records who leads. After a change, everything that waits for a leader is sent.
func (r *Raft) updateLeadership(rd raft.Ready) {
	l := &r.leadership
	before := l.SoftState
	if rd.SoftState != nil {
		l.Lead, l.State = rd.SoftState.Lead, rd.SoftState.RaftState
	}
	if !raft.IsEmptyHardState(rd.HardState) {
		if t := rd.HardState.GetTerm(); t != l.Term {
			l.Term = t
			r.newTerm()
			r.own.ticks.Forget()
		}
		l.Vote = rd.HardState.GetVote()
		r.Status.Committed.Store(rd.HardState.GetCommit())
		r.Proposals.BatchDelay.Committed(rd.HardState.GetCommit(), r.Now())
	}
	if l.SoftState == before {
		return
	}
	if l.Lead != before.Lead {
		l.Since = r.Now()
	}
	r.Status.Soft.Store(l.SoftState)
	r.proposer.dropped = false
	if l.Lead != before.Lead {
		l.since = r.ticks
		r.logLeader(before.Lead)
	}
	if l.Lead != raft.None {
		r.Tasks.Add(func() { r.proposer.repropose(); r.reader.retry(true) }) // after this Ready
	}
}

func (r *Raft) logLeader(before uint64) {
	if l := &r.leadership; l.Lead == raft.None {
		r.Logger.Info("lost the leader; writes are waiting for a new one",
			zap.Uint64("was", before), zap.Uint64("term", l.Term))
	} else {
		r.Metrics.LeaderChanges.Inc()
		r.Logger.Info("leader changed", zap.Uint64("leader", l.Lead), zap.Uint64("term", l.Term))
	}
}

// splitCommitted separates the committed entries that are on this disk from those that are among rd.Entries. Without
// asynchronous storage, raft returns both.
//
// An entry is published only when it is on this disk, so the state machine is never ahead of the log. Comparing its
// index with Status.Last is not enough: rd.Entries may replace a suffix of the log, and then the disk still has other
// entries at these indexes.
func (r *Raft) splitCommitted(rd raft.Ready) (onDisk, fresh []*raftpb.Entry) {
	ents, saved := rd.CommittedEntries, r.Status.Last.Load()
	if len(rd.Entries) > 0 {
		saved = min(saved, rd.Entries[0].GetIndex()-1)
	}
	i := len(ents)
	for i > 0 && ents[i-1].GetIndex() > saved {
		i--
	}
	return ents[:i], ents[i:]
}

// Saved is called when rd is durable.
func (r *Raft) Saved(rd Ready) error {
	if !raft.IsEmptyHardState(rd.HardState) {
		if err := r.memLog.SetHardState(rd.HardState); err != nil {
			return err
		}
	}
	if len(rd.Entries) > 0 {
		r.Proposals.Appended()
		if err := r.memLog.Append(rd.Entries); err != nil {
			return err
		}
		last := rd.Entries[len(rd.Entries)-1]
		r.Status.setLast(last.GetIndex(), last.GetTerm())
	}
	r.unsaved.acks, r.unsaved.next = r.unsaved.next, nil
	return nil
}

// Acks returns the messages that had to wait for the disk. The caller sends them.
func (r *Raft) Acks() []*raftpb.Message {
	acks := r.unsaved.acks
	r.unsaved.acks = nil
	return acks
}

// Published is called for committed entries that were given to the state machine.
func (r *Raft) Published(ents []*raftpb.Entry) {
	r.leadership.committedTerm = ents[len(ents)-1].GetTerm()
	r.proposer.dropped = false
}

// Advance ends what Ready began.
func (r *Raft) Advance(rd Ready) {
	r.node.Advance(rd.raft)
	r.reader.finish(rd.raft.ReadStates)
	deferred := r.unsaved.deferred
	r.unsaved.log, r.unsaved.deferred = false, nil
	for _, m := range deferred {
		r.Step(m)
	}
	if r.leadership.Lead == raft.None {
		r.campaignIfSoleVoter()
	}
}

// campaignIfSoleVoter makes the only voter the leader immediately: there is no one to wait for. Raft silently refuses
// while a committed membership change is not applied yet. A sole voter can serve clients without a message from a peer,
// so no handshake checks its disk for a rollback first.
func (r *Raft) campaignIfSoleVoter() {
	isSoleVoter := slices.Equal(r.Status.Members.Load().Voters(), []uint64{r.Config.ID})
	if isSoleVoter && r.node.BasicStatus().RaftState == raft.StateFollower {
		r.warn("campaign", r.node.Campaign())
	}
}

// isLeader reports whether this member is the leader at this moment. leadership is as of the last Ready: a message
// since then may have ended it, and raft would forward the leader's own proposals to the next leader, which rejects
// them.
func (c *core) isLeader() bool {
	return c.leadership.State == raft.StateLeader && c.node.BasicStatus().RaftState == raft.StateLeader
}

// leaderIsSettled reports whether this member has led for an election timeout. A leader receives messages from all
// members, but a new one has not yet.
func (c *core) leaderIsSettled() bool {
	return c.leadership.State == raft.StateLeader && c.ticks-c.leadership.since > uint64(2*c.Config.ElectionTicks)
}

// canRead reports whether there is a leader which, if it is this member, has committed an entry in its term. Before
// that, its commit index may be outdated. Raft does not check this for a single voter.
func (c *core) canRead() bool {
	switch {
	case c.leadership.Lead == raft.None:
		return false
	case c.leadership.State == raft.StateLeader:
		return c.leadership.committedTerm == c.leadership.Term
	}
	return true
}

func (c *core) warn(operation string, err error) {
	if err != nil {
		c.Logger.Warn(operation, zap.Error(err))
	}
}
