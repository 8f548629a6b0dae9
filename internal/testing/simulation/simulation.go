// Package simulation runs whole clusters in one goroutine and in virtual time, while disks, networks and processes
// fail. Everything that happens follows from one seed, so each run can be repeated exactly.
//
// The raft loop, the store and the state machine are the real ones. The test TestSim in the root package passes them in
// as a [Node]. This package replaces everything around them:
//
//   - world.go has the phases of a run. faults.go draws the faults of a seed, and injects them; changes.go adds and
//     removes members, and versions.go lets them run different versions of the program. failover.go has the scenarios
//     with dead leaders and with slow or stalled disks, and slowlinks.go has the one with slow links.
//   - losses.go rolls back and damages disks, and replaces the members that retire. guarantee.go checks what package
//     recovery guarantees, and decides which other checks no longer apply after a loss.
//   - process.go replaces the goroutines of a member. It calls the node's methods one at a time, at random moments, and
//     lets a process crash between any two effects: before a save, before its sync, between two messages.
//     writer.go replaces the log writer, which runs independently of the raft loop.
//   - disk.go replaces package storage, and knows what a crash removes. transport.go replaces rafthttp.
//   - clients.go has clients that write, read, watch and hold leases, and records what they were told.
//   - closed.go has the operators who restore a cluster that was created with --await-restore.
//   - retention.go records the events of the store, and makes the members archive and compact them.
//   - check.go compares the records of the clients with these events, at the end of a run. Before, compare.go
//     compares the members whenever one of them applies an entry, and invariants.go checks the invariants of raft, from
//     what disks have synced and which messages are sent.
//
// A run has three phases. For 8 to 20 virtual seconds, the cluster has the faults of its seed; each seed has only some
// of them, because rare faults would be hidden by frequent ones. Then all faults end. With some seeds, scenarios
// follow: all disks stall (stallAllDisks), the leader's process dies (killLeader), the network loses the leader's log
// entries (loseEntries) or separates the leader (deposeLeader), a needed voter stays slow (needSlowVoter), or the links
// become slow (slowDownLinks). Within seconds, all members must accept writes and reads and have the same data again,
// and every response that a client received must have been correct. Only a loss that the guarantee of package handshake
// does not cover waives some of these checks; the markers that begin with "seed/" count how often that happens. After a
// rollback that no peer could detect, only the handshake is checked, and that no intact member retires.
//
// Random numbers must be drawn in an order that depends only on the seed. To check a change that should not affect
// behavior, compare the traces of all seeds before and after it: go test -run 'TestSim$' -sim.trace=all .
package simulation

import (
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"strings"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/simulation/engine"
)

// ErrRemoved is returned by Node.Tick and Node.Round when the member was removed from the cluster.
var ErrRemoved = errors.New("removed from the cluster")

// Node is the raft loop and the store of a process, without their goroutines. No method waits: those that replace a
// waiting one return what to wait for, or leave the work to the next Round.
type Node interface {
	// View returns what the raft loop publishes: its role, its term, and the member table.
	Status() consensus.RaftStatus

	// The raft loop. After an error, the process ends.

	Begin()       // runs once, before the first Round
	Tick() error  // does what is due at each tick, and then a Round
	Round() error // handles everything that is waiting
	Busy() bool   // reports whether another Round has something to do
	Shutdown()    // runs after the last Round, and closes Commits

	// RecordSnapshot records a snapshot file in the log. A later Round calls done.
	RecordSnapshot(s fsm.Snapshot, done func())
	// Term returns the term of an entry in the log in memory, or 0.
	Term(index uint64) uint64

	// The log writer.

	Writes() <-chan *storage.Write
	// Write performs a write. Calling report passes the result to the next Round.
	Write(*storage.Write) (report func())

	// The output of the raft loop, for the state machine.

	Commits() <-chan *fsm.Commit
	PendingCommits() int // number of commits that wait for space in Commits
	SnapshotRequests() <-chan struct{}

	// Peers. The transport calls these.

	Receive(*raftpb.Message) error // queues a message, or rejects it
	ReportUnreachable(id uint64)
	ReportDown(id uint64)
	// CheckSnapshot returns an error if the header of a snapshot file does not match its message.
	CheckSnapshot(*raftpb.Message, storage.SnapshotHeader) error

	// Clients.

	// Propose queues a command. The caller has checked the quota.
	Propose(*kv.Command) (*proposal.Proposal, error)
	// Abandon stops waiting for a proposal, and returns what is known about its outcome.
	Abandon(*proposal.Proposal) (kv.Result, error)
	// Linearize returns a batch that is done when the data includes every write that was acknowledged before the call,
	// and the leader has recorded that the given leases are renewed.
	Linearize(renew ...int64) *consensus.ReadBatch
	// Read calls f with the present data, or with that of o.Revision. whole reports whether f takes long.
	Read(o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error) error
	// Subscribe starts a watch, and returns the changes before it.
	Subscribe(watch.Filter) (*watch.Watcher, history.History, error)
	// FanOut delivers the changes from revision next to the watchers, and returns the revision to continue from.
	FanOut(next uint64) uint64

	// Operators.

	// Change starts a membership change on the leader, after the one that is in progress.
	Change(*consensus.ChangeRequest)
	// TransferLeader transfers leadership to another member. raft.None selects the one with the most log entries.
	TransferLeader(to uint64)
}

// Env is what a process gets from the simulation instead of the real disk, network and clock.
type Env struct {
	Config      config.Config
	Incarnation uint64
	Loaded      *storage.Loaded
	Disk        *Disk
	Peers       *Transport
	Logger      *zap.Logger
	Clock       func() time.Time
	AfterFunc   func(time.Duration, func()) // replaces time.AfterFunc
	Admitted    func(*raftpb.Message)       // must be called before raft gets a message that Node.Receive has queued
}

// Start creates a node and its state machine, which the simulation runs itself.
type Start func(Env) (Node, *fsm.FSM, error)

// Result is what is known about a seed after its run.
type Result struct {
	Seed    uint64
	Failure string // empty if the run passed
	Trace   *engine.Trace
	Cover   engine.Cover
	Virtual time.Duration
}

// Run simulates a cluster. Everything that happens follows from the seed. all receives the trace; it may be nil.
func Run(seed uint64, start Start, all io.Writer) Result {
	w := newWorld(seed, start, all, false)
	return w.runToEnd(w.simulate)
}

// runToEnd calls simulate, and turns its panic into the result.
func (w *world) runToEnd(simulate func()) (res Result) {
	defer func() {
		why, excused := "", false
		switch p := recover().(type) {
		case nil:
		case breach:
			why = string(p)
		case failure:
			why, excused = string(p), w.forked
		default:
			why, excused = fmt.Sprintf("panic: %v\n%s", p, debug.Stack()), w.forked
		}
		w.countOutcome(excused)
		if excused {
			w.line(0, "excused", 0, 0, 0, strings.SplitN(why, "\n", 2)[0])
			why = ""
		}
		res = Result{Seed: w.seed, Failure: why, Trace: w.trace, Cover: w.cover, Virtual: w.q.Now()}
	}()
	simulate()
	return res
}

// Markers returns the situations that must occur in the default seeds: each fault, on members with different roles, in
// different phases of the cluster. Otherwise the simulation would test less than intended.
func Markers() (markers []string) {
	cross := func(faults, situations []string) {
		for _, fault := range faults {
			for _, situation := range situations {
				markers = append(markers, fault+"/"+situation)
			}
		}
	}
	cross([]string{
		"drop", "duplicate", "reorder", "one-way cut", "isolate",
		"pause", "kill", "power loss", "stop", "blackout",
		"disk stalls", "disk fails", "disk full",
		"transfer", "join", "leave",
		"crash before a save", "crash before a sync", "crash after a save", "crash between messages",
	}, []string{"leader/steady", "leader/installing", "follower/steady", "follower/electing"})
	cross([]string{"drop", "duplicate", "reorder", "isolate", "pause", "kill", "stop", "disk stalls", "transfer"},
		[]string{"leader/changing", "follower/installing"})
	cross([]string{"drop", "duplicate", "reorder"},
		[]string{"learner/changing", "learner/installing", "candidate/electing"})
	cross([]string{"rollback", "damage"}, []string{
		"leader/steady", "follower/steady", "of a learner", "during a change", "after another loss",
		"voters: 1", "voters: 2", "voters: 3", "voters: 5",
	})
	cross([]string{"rollback"}, []string{"before a change", "before a replacement", "paused peer", "missed"})
	cross([]string{"retired"}, []string{"rollback", "damage", "old ID", "replaced", "removed by an operator"})
	cross([]string{"seed/no loss", "seed/rollback", "seed/damage"}, []string{"all checked"})
	cross([]string{"installs a snapshot"}, []string{"follower/installing", "learner/installing"})
	for _, err := range []error{errs.NoLeader, errs.NotProposed, errs.DiskLow, errs.Stopping} {
		markers = append(markers, "write/"+err.Error())
	}
	return append(markers,
		"seed/damage/majority lost", "seed/rollback/missed without harm", "seed/rollback/failure excused",
		"entries lost/leader/steady", "deposed/leader/steady",
		"false report/follower/steady", "false report to all/leader/steady", "leader killed/leader/steady",
		"all disks stall/leader/steady", "slow voter needed/leader/steady", "slow links/leader/steady",
		"crash before a snapshot is recorded/leader/steady", "crash after a snapshot is recorded/leader/steady",
		"crash before an install/follower/installing",
		"crash/loses records", "rot/leader/steady", "load/older snapshot",
		"removed", "removed/refused", "removed/asks to come back", "changed/add", "changed/remove",
		"once/retried", "once/replayed", "lease/ended", "lease/kept alive", "lease/kept alive in memory", "watch/dropped", "watch/resumed",
		"disk/behind the data", "disk/install and more entries", "transfer/hung disk", "transfer/priority",
		"apply/behind", "write/done", "write/unknown", "read/done", "read/failed",
		"history/compacted", "read/compacted",
		"level/1", "level/2", "level/3", "level/refused", "level/ended", "level/format 12 with an archive")
}
