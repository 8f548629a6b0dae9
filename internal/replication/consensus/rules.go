// Package consensus has the rules that Pontoon adds to etcd's raft library: which messages raft may see, when proposals
// and reads are given to it, what waits for the disk, and how members are changed. It does no I/O. It assumes, as raft
// does, that no member forgets what it has synced; package recovery ensures this.
//
// The raft loop creates a RawNode with Rules.RaftConfig, attaches it, and then gives it all input through the rules:
//
//	rules.Tick()                            // at a fixed interval
//	rules.Step(m)                           // a message from a peer, after Check
//	rules.Propose()                         // what is waiting: commands, reads, a membership change
//	work, err := rules.Schedule(raw.Ready())
//	…                                       // start work.Write, send work.Messages, and publish work.Committed
//	rules.Advance(work)
//	rules.Saved()                           // any time later, when the write is durable
//
// All methods of Rules belong to the raft loop, except Check and CheckSnapshot. Other goroutines read Status.
//
//	rules.go      Rules, the state that its parts share (core), and the cycle from Schedule to Advance
//	check.go      checks of a message that do not need the raft loop
//	step.go       which messages raft may see
//	writes.go     what is written to the log, and what waits for that
//	latency.go    sync times and round-trip times, and whose disks work
//	election.go   when an election starts: later with slow disks, and sooner after a crash
//	transfer.go   when a leader gives up leadership, and to which member
//	propose.go    proposals of clients; own.go has those that a member makes on its own
//	reads.go      linearizable reads; readindex.go combines them into batches
//	members.go    membership changes, and leadership transfers that an operator requests
//	peers.go      which members are alive, and how much of the log they have
//	stall.go      followers that receive heartbeats, but no log entries
//	dataloss.go   leaders that lack committed entries
//	memlog.go     the log in memory; snapshots.go decides how much of it followers need
//
// "The thesis" in comments is Diego Ongaro, Consensus: Bridging Theory and Practice (Stanford, 2014).
package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/metrics"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
)

const (
	maxUncommitted     = 64 << 20 // bytes of proposals that raft holds before it drops new ones
	maxInflightAppends = 256      // append messages in flight to one follower
)

// Peers is what Rules needs from the other members.
type Peers interface {
	// Connected reports whether there is a connection to a peer.
	Connected(id uint64) bool
	// Reconnect replaces the connections to a peer.
	Reconnect(id uint64)
}

// Options are the settings and dependencies of Rules.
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

	// After runs f on the loop once the delay has passed. It is for delays that are shorter than a tick.
	After func(delay time.Duration, f func())

	// Published by the state machine:
	Applied     *wait.Index // last entry that the data shows: reads wait for it
	Clock       *atomic.Pointer[leaseclock.ClockState]
	Report      *atomic.Pointer[consistency.Summary]
	Consistency *wait.Value[consistency.Status]
}

// RaftStatus is what the raft loop publishes for other goroutines. Each field is atomic, but they are not updated
// together, so two fields may be from different moments.
//
// Committed is updated by Ready, and Last only by Saved. So Committed, and even the applied index, can exceed Last
// while entries that a majority already has are being written to this disk. Last can decrease, when a new leader
// replaces uncommitted entries.
type RaftStatus struct {
	Soft        wait.Value[SoftState]
	Members     atomic.Pointer[membership.Table] // as of the last committed change
	Committed   atomic.Uint64                    // last committed entry
	Last        atomic.Uint64                    // last entry on this disk
	LastTerm    atomic.Uint64                    // its term
	Snapshot    atomic.Uint64                    // last entry in the newest snapshot
	SyncTime    atomic.Int64                     // time.Duration of recent log writes, or of a hung one
	AliveVoters atomic.Int64
	Stall       atomic.Pointer[Stall]    // followers that receive no log entries, or nil
	Loss        atomic.Pointer[DataLoss] // a leader that lacks committed entries, or nil

	// HangsAloneFor is the time.Duration of a hung write so far, if a majority works without this disk. Otherwise it is 0.
	HangsAloneFor atomic.Int64

	// CommitStalled is set while the log has uncommitted entries, and none has been committed for hangTime.
	CommitStalled atomic.Bool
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
	// changes are applied before Advance is called. Reads, membership changes and checkpoints wait for this.
	committedTerm uint64
}

// core is the state that the parts of Rules share.
type core struct {
	Options
	Status *RaftStatus
	node   *raft.RawNode
	memLog *MemLog // the log in memory, from which followers are sent entries

	ticks      uint64
	leadership leadership
	writes     writeQueue
	latency
}

// Rules drives a RawNode according to the rules of this package.
type Rules struct {
	*core
	*tracker
	proposer proposer
	reader   reader
	changer  changer
	stalls   stallDetector

	leasesPaused bool
	election     election
	transfer     transfer
	snapshots    snapshots
	own          ownProposals

	outbox          []*raftpb.Message // for the next Ready
	lastAck         sent
	pendingMessages []*raftpb.Message // received messages held back from raft

	// minLastIndex is an index that raft's log certainly reaches now. Appends and snapshots that were stepped since the
	// last Ready may have made that log shorter than the one in memory.
	minLastIndex uint64

	lastAtStart uint64 // last entry that was in the log when the member started
}

// New restores raft from the data on disk. Nothing is sent before Begin.
func New(o Options, disk *storage.Loaded) (*Rules, error) {
	cfg := &o.Config
	c := &core{Options: o, Status: &RaftStatus{}}
	c.writes = writeQueue{saved: disk.Hard, next: &write{Write: storage.Write{HardState: disk.Hard}}}
	c.latency = latency{started: o.Now(), reports: map[uint64]peerReport{}}
	r := &Rules{core: c, tracker: newTracker(c), minLastIndex: disk.Last(), lastAtStart: disk.Last()}
	r.proposer = proposer{core: c}
	r.reader = reader{core: c, leases: &r.own.clock}
	r.changer = changer{core: c, tracker: r.tracker, nextLeader: r.TransferTarget}
	r.stalls = stallDetector{core: c, tracker: r.tracker, followers: map[uint64]*follower{}}
	r.snapshots.sending = map[uint64]uint64{}
	r.snapshots.delivered = map[uint64]uint64{}
	r.own.clock.Interval = cfg.TickInterval
	r.leadership.Term = disk.Hard.GetTerm()
	r.leadership.Vote = disk.Hard.GetVote()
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
	return r, nil
}

// RaftConfig returns the settings for the RawNode. The rules of this package depend on them.
func (r *Rules) RaftConfig() *raft.Config {
	cfg := &r.Config
	return &raft.Config{
		ID:                        cfg.ID,
		ElectionTick:              cfg.ElectionTicks,
		HeartbeatTick:             1,
		Storage:                   r.memLog,
		Applied:                   r.Status.Snapshot.Load(),
		MaxSizePerMsg:             uint64(cfg.MaxAppendBytes),
		MaxCommittedSizePerReady:  uint64(cfg.CapBuffer(16 * cfg.MaxAppendBytes)),
		MaxUncommittedEntriesSize: uint64(cfg.CapBuffer(maxUncommitted)),
		MaxInflightMsgs:           maxInflightAppends,
		MaxInflightBytes:          uint64(cfg.CapBuffer(16 * cfg.MaxAppendBytes)),
		AsyncStorageWrites:        true,
		CheckQuorum:               true,
		PreVote:                   true,
		StepDownOnRemoval:         true,
		Logger:                    logging.Raft{Logger: r.Logger},
	}
}

// Attach sets the RawNode, which must have been created with RaftConfig. It is called once, before Begin.
func (r *Rules) Attach(node *raft.RawNode) { r.node = node }

func (r *Rules) restoreLog(disk *storage.Loaded) error {
	r.memLog = &MemLog{
		MemoryStorage:   raft.NewMemoryStorage(),
		maxHeld:         min(1<<30, r.Config.MaxReplay()),
		members:         r.Status.Members.Load,
		requestSnapshot: r.WantSnapshot,
	}
	if disk.Snap.Index > 0 {
		r.memLog.newest = disk.Snap.Raft()
		if err := r.memLog.ApplySnapshot(r.memLog.newest); err != nil {
			return fmt.Errorf("restore snapshot: %w", err)
		}
	}
	if err := errors.Join(r.memLog.SetHardState(disk.Hard), r.memLog.Append(disk.Entries)); err != nil {
		return fmt.Errorf("restore log: %w", err)
	}
	return nil
}

// MemLog returns the log in memory. It is only for tests.
func (r *Rules) MemLog() *MemLog { return r.memLog }

// Begin is called once, before anything else happens.
func (r *Rules) Begin() { r.campaignIfSoleVoter() }

// Tick is called every Config.TickInterval.
func (r *Rules) Tick() {
	r.ticks++
	r.proposer.dropped = false
	if r.timerRuns() {
		r.node.Tick()
	}
	r.repeatVoteRequests()
	r.measure()
	if r.memLog.TrimDue(r.ticks) {
		r.trimLog()
	}
	r.failWithoutLeader()
	r.proposer.repropose()
	r.reader.retry(false)
	if clock := r.Clock.Load(); clock != nil {
		r.own.clock.Note(clock, r.Now())
	}
	r.AdvanceClock()
	r.ProposeCheckpoint()
	r.watchVoters()
	r.stalls.tick()
	r.considerTransfer()
	r.changer.promoteLearners()
	r.logNoLeader()
}

// PauseLeases stops or restarts the lease clock. It has an effect only while this member is the leader.
func (r *Rules) PauseLeases(paused bool) { r.leasesPaused = paused }

// Ticks is the number of ticks since the start.
func (r *Rules) Ticks() uint64 { return r.ticks }

// Propose gives raft everything that is waiting.
func (r *Rules) Propose() {
	r.proposer.propose()
	r.changer.propose()
	r.reader.request()
}

// ReadyToPropose reports whether raft can take a command now.
func (r *Rules) ReadyToPropose() bool {
	return r.proposer.readyToPropose() && r.proposer.canOpenBatch()
}

// ReadyToRead reports whether raft can take a ReadIndex request now.
func (r *Rules) ReadyToRead() bool { return r.canRead() && r.Reads.CanRequest(r.ticks) }

// Busy reports whether there is work that no channel will signal.
func (r *Rules) Busy() bool {
	if r.HasWork() {
		return true
	}
	if r.proposer.readyToPropose() && r.proposer.hasWaiting() {
		return true
	}
	return r.canRead() && r.Reads.Pending(r.ticks)
}

// failWithoutLeader returns an error for requests that have waited for a leader for an election timeout.
func (r *Rules) failWithoutLeader() {
	old := func(since uint64) bool {
		return r.leadership.Lead == raft.None && r.ticks-since > uint64(2*r.Config.ElectionTicks)
	}
	r.Proposals.FailOlder(old, errs.NoLeader)
	r.Reads.Refuse(old, errs.NoLeader)
}

// Close returns an error for everything that is still waiting. It returns the last write, if there is one, which
// follows the write in progress.
func (r *Rules) Close() *storage.Write {
	r.Proposals.FailOlder(func(uint64) bool { return true }, errs.Stopping)
	r.changer.abort()
	r.Reads.Close(errs.Stopping)
	return r.writes.lastWrite()
}

// Work is what the raft loop has to do now.
type Work struct {
	Messages  []*raftpb.Message // may be sent immediately
	Write     *storage.Write    // nil if there is nothing to write, or until Saved is called for the previous write
	Committed []*raftpb.Entry   // for the state machine
}

// HasWork reports whether raft has a Ready, or whether Schedule would return work that had to wait earlier.
func (r *Rules) HasWork() bool {
	return r.node.HasReady() || len(r.outbox) > 0 || r.writes.canStart() || r.writes.canPublish()
}

// Schedule takes a Ready from raft, and returns the work that does not have to wait for the disk. The caller must call
// Advance before any other method, except ApplyChange. An error means that raft's log is inconsistent.
func (r *Rules) Schedule(rd raft.Ready) (Work, error) {
	if rd.SoftState != nil || !raft.IsEmptyHardState(rd.HardState) {
		r.updateLeadership(rd)
	}
	if err := r.stage(rd); err != nil {
		return Work{}, fmt.Errorf("update the log in memory: %w", err)
	}
	r.minLastIndex = r.lastIndex()
	for _, m := range rd.Messages {
		r.route(m)
	}
	r.reader.finish(rd.ReadStates)

	work := Work{Messages: r.outbox}
	r.outbox = nil
	if r.writes.canStart() {
		work.Write = r.startWrite()
	}
	if r.writes.canPublish() {
		work.Committed = r.writes.committed
		r.writes.committed = nil
	}
	return work, nil
}

// route handles a message in a Ready. With AsyncStorageWrites, raft also addresses messages to the local disk and to the
// local state machine.
func (r *Rules) route(m *raftpb.Message) {
	switch m.GetTo() {
	case raft.LocalAppendThread:
		for _, response := range m.GetResponses() {
			r.respondAfterWrite(response)
		}
	case raft.LocalApplyThread: // has the same entries as Ready.CommittedEntries
	default:
		if m.GetType() == raftpb.MsgVote {
			r.election.requests = append(r.election.requests, proto.CloneOf(m))
		}
		r.send(m)
	}
}

// send adds a message for a peer to the next Ready.
func (r *Rules) send(m *raftpb.Message) {
	if r.repeatsAppend(m) {
		return
	}
	if c := m.GetContext(); m.GetType() == raftpb.MsgHeartbeat && len(c) == 8 {
		r.readSent = max(r.readSent, binary.LittleEndian.Uint64(c))
	}
	if saved := r.writes.saved.GetCommit(); r.writes.atBarrier() && m.GetCommit() > saved {
		m.Commit = &saved
	}
	r.attachTimes(m)
	r.outbox = messages.Merge(r.outbox, m, r.Config.MaxAppendBytes)
}

// updateLeadership records who leads. After a change, everything that waits for a leader is sent.
func (r *Rules) updateLeadership(rd raft.Ready) {
	l := &r.leadership
	before := l.SoftState
	if rd.SoftState != nil {
		l.Lead = rd.SoftState.Lead
		l.State = rd.SoftState.RaftState
	}
	if !raft.IsEmptyHardState(rd.HardState) {
		if t := rd.HardState.GetTerm(); t != l.Term {
			l.Term = t
			r.newTerm()
			r.election = election{since: r.ticks}
			r.own.clock.Forget()
			clear(r.snapshots.delivered)
		}
		l.Vote = rd.HardState.GetVote()
		r.Status.Committed.Store(rd.HardState.GetCommit())
	}
	if l.SoftState == before {
		return
	}
	if l.Lead != before.Lead {
		l.Since = r.Now()
		l.since = r.ticks
		r.logLeader(before.Lead)
	}
	r.Status.Soft.Store(l.SoftState)
	r.proposer.dropped = false
	if l.Lead != raft.None {
		r.Tasks.Add(func() { // after this Ready
			r.proposer.repropose()
			r.reader.retry(true)
		})
	}
}

func (r *Rules) logLeader(before uint64) {
	if l := &r.leadership; l.Lead == raft.None {
		r.Logger.Info("lost the leader; writes are waiting for a new one",
			zap.Uint64("was", before), zap.Uint64("term", l.Term))
	} else {
		r.Metrics.LeaderChanges.Inc()
		r.Logger.Info("leader changed", zap.Uint64("leader", l.Lead), zap.Uint64("term", l.Term))
	}
}

// Advance is called after the committed entries of work have been given to the state machine.
func (r *Rules) Advance(work Work) {
	if n := len(work.Committed); n > 0 {
		r.leadership.committedTerm = work.Committed[n-1].GetTerm()
		r.proposer.dropped = false
		r.markApplied(work.Committed)
		r.stepPendingMessages()
	}
	if r.leadership.Lead == raft.None {
		r.campaignIfSoleVoter()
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

// diverged reports whether this member's data differs from that of the majority.
func (c *core) diverged() bool { return c.Consistency.Load() == consistency.Diverged }

// lastIndex returns the last entry of the log as of the last Ready. It may not be on disk yet.
func (c *core) lastIndex() uint64 {
	last, _ := c.memLog.LastIndex() // never returns an error
	return last
}

// ticksIn returns the number of ticks in t.
func (c *core) ticksIn(t time.Duration) uint64 { return uint64(t / c.Config.TickInterval) }

func (c *core) warn(operation string, err error) {
	if err != nil {
		c.Logger.Warn(operation, zap.Error(err))
	}
}
