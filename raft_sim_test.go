package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/cryptotest"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/replica"
	"pontoon/internal/testing/effort"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/metrics"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/simulation"
	"pontoon/internal/testing/simulation/engine"
)

var (
	simSeed     = flag.Uint64("sim.seed", 0, "TestSim: run only this seed, or start with it if there is a -sim.duration")
	simDuration = flag.Duration("sim.duration", 0, "TestSim: run seeds for this long, instead of the default ones")
	simTrace    = flag.String("sim.trace", "", "TestSim: \"all\" prints the whole trace")
	simStop     = flag.Int("sim.stop", 20, "TestSim: stop after this number of failures")
)

// simSeeds returns the number of seeds that TestSim runs without flags. In the largest number, every situation of
// simulation.Markers occurs.
func simSeeds() uint64 { return effort.Pick[uint64](15, 300) }

// keptSimSeeds have found bugs, and run even if there are fewer default seeds. If you change what a seed selects,
// reintroduce the bugs and find new seeds.
var keptSimSeeds = []uint64{
	20, // on a slow link, a follower repeats its forwarded writes, or a leader its probes
	98, // the same, or late responses to reads are discarded
}

// simulate runs one seed.
func simulate(t *testing.T, seed uint64, all io.Writer) (res simulation.Result) {
	t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
		cryptotest.SetGlobalRandom(t, seed) // raft draws its election timeouts from there
		res = simulation.Run(seed, startSimNode, all)
	})
	return res
}

// report fails the test because a seed has failed.
func report(t *testing.T, res simulation.Result) {
	t.Helper()
	var lines strings.Builder
	if *simTrace == "" {
		for _, l := range res.Trace.Last() {
			fmt.Fprintln(&lines, l)
		}
	}
	test := "TestSim"
	if strings.HasPrefix(t.Name(), "TestSimClosedCluster") {
		test = "TestSimClosedCluster"
	}
	t.Errorf("%sseed %d fails after %v: %s\nreproduce it with: go test -run '%s$' -sim.seed=%d .",
		lines.String(), res.Seed, res.Virtual, res.Failure, test, res.Seed)
}

// TestSim simulates whole clusters of the real raft loop and store; package simulation describes how. Each run follows
// from its seed:
//
//	go test -run 'TestSim$' -sim.seed=17 .                     shows why seed 17 fails, and the end of its trace
//	go test -run 'TestSim$' -sim.seed=17 -sim.trace=all . | less
//	make sim SIM='-sim.duration=8h -sim.seed=1000000'          runs overnight
func TestSim(t *testing.T) {
	effort.Sequential(t)
	start := time.Now()
	first := max(*simSeed, 1)
	var last uint64
	var failures int
	var virtual time.Duration
	more := func(seed uint64) bool {
		switch {
		case *simDuration > 0:
			return time.Since(start) < *simDuration && failures < *simStop
		case *simSeed > 0:
			return seed == *simSeed
		}
		return seed <= simSeeds()
	}
	var all io.Writer
	if *simTrace == "all" {
		all = os.Stdout
	}
	cover := engine.Cover{}
	for seed := first; more(seed); seed++ {
		res := simulate(t, seed, all)
		cover.Add(res.Cover)
		virtual += res.Virtual
		last = seed
		if res.Failure != "" {
			failures++
			report(t, res)
			if *simDuration > 0 {
				fmt.Printf("seed %d fails: %s\n", seed, res.Failure) // go test shows the report only at the end
			}
		}
	}
	wall := time.Since(start)
	speed := fmt.Sprintf("seeds %d to %d: %.2f virtual hours in %v, %.2f virtual hours a minute, %d failures",
		first, last, virtual.Hours(), wall.Round(time.Second/10),
		virtual.Hours()/wall.Minutes(), failures)
	t.Log(speed)
	if *simDuration > 0 {
		fmt.Println(speed) // go test shows the log of a test only if it fails
	}
	if testing.Verbose() {
		for _, m := range cover.Names() {
			t.Logf("%8d %s", cover[m], m)
		}
	}
	if first > 1 || last < 300 {
		return
	}
	if missing := cover.Missing(simulation.Markers()); len(missing) > 0 {
		t.Errorf("situations that did not occur: %s", strings.Join(missing, ", "))
	}
}

// TestSimKeptSeeds runs keptSimSeeds, and checks that they still have their scenario.
func TestSimKeptSeeds(t *testing.T) {
	effort.Sequential(t)
	for _, seed := range keptSimSeeds {
		res := simulate(t, seed, nil)
		if res.Failure != "" {
			report(t, res)
		} else if res.Cover["slow links/leader/steady"] == 0 {
			t.Errorf("seed %d no longer has slow links; find another one that does", seed)
		}
	}
}

// TestSimClosedCluster simulates clusters that await a restore. -sim.seed selects one seed.
func TestSimClosedCluster(t *testing.T) {
	effort.Sequential(t)
	first := max(*simSeed, 1)
	last := cmp.Or(*simSeed, simSeeds())
	cover := engine.Cover{}
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed)
			res := simulation.RunClosed(seed, startSimNode, nil)
			cover.Add(res.Cover)
			if res.Failure != "" {
				report(t, res)
			}
		})
	}
	if missing := cover.Missing(simulation.ClosedMarkers()); last-first >= 100 && len(missing) > 0 {
		t.Errorf("situations that did not occur: %s", strings.Join(missing, ", "))
	}
}

// TestSimReplays checks that two runs of a seed have the same events.
func TestSimReplays(t *testing.T) {
	effort.Sequential(t)
	for seed := uint64(1); seed <= effort.Pick[uint64](3, 8); seed++ {
		one, two := simulate(t, seed, nil), simulate(t, seed, nil)
		if one.Trace.Hash() != two.Trace.Hash() || one.Trace.Len() != two.Trace.Len() {
			t.Errorf("seed %d: two runs differ: %d lines with hash %016x, %d with %016x",
				seed, one.Trace.Len(), one.Trace.Hash(), two.Trace.Len(), two.Trace.Hash())
		}
		if one.Trace.Len() < 1000 {
			t.Errorf("seed %d: only %d lines", seed, one.Trace.Len())
		}
	}
}

// simNode implements simulation.Node with the real raft loop and store. It must not add behavior of its own, because
// that would be tested instead of theirs.
type simNode struct {
	*raftNode
	store *kvstore
}

// startSimNode is a simulation.Start.
func startSimNode(env simulation.Env) (simulation.Node, *fsm.FSM, error) {
	met := metrics.New(prometheus.NewRegistry())
	proposeC := make(chan *proposal.Proposal, proposeQueue)
	confChangeC := make(chan *consensus.ChangeRequest)
	n, err := newRaftNode(env.Config, env.Incarnation, env.Loaded, env.Disk, proposeC, confChangeC, env.Logger, met)
	if err != nil {
		return nil, nil, err
	}
	n.time = env.Clock
	n.afterFunc = env.AfterFunc
	step := n.admit
	n.admit = func(m *raftpb.Message) { env.Admitted(m); step(m) }
	n.connect(env.Peers)
	store, machine := newKVStore(n, env.Loaded, env.Disk, proposeC, confChangeC)
	return &simNode{n, store}, machine, nil
}

func (n *simNode) Begin()      { n.begin() }
func (n *simNode) Tick() error { n.tick(); return n.Round() }
func (n *simNode) Shutdown()   { n.shutdown() }

func (n *simNode) Round() error {
	commitC, next := n.pendingCommits.Next()
	select { // as in serveChannels
	case commitC <- next:
		n.pendingCommits.Sent()
	default:
	}
	err := n.round()
	if errors.Is(err, errRemoved) {
		return simulation.ErrRemoved
	}
	return err
}

func (n *simNode) Busy() bool { return n.rules.Busy() || len(n.received.C) > 0 || len(n.proposeC) > 0 }

func (n *simNode) Commits() <-chan *fsm.Commit       { return n.commitC }
func (n *simNode) SnapshotRequests() <-chan struct{} { return n.snapReqC }
func (n *simNode) PendingCommits() int               { return n.pendingCommits.Len() }

func (n *simNode) RecordSnapshot(s fsm.Snapshot, done func()) { n.recordSnapshot(s, done) }
func (n *simNode) Writes() <-chan *storage.Write              { return n.walC }

func (n *simNode) Write(w *storage.Write) func() {
	err := n.write(w)
	return func() { n.tasks.Add(func() { n.saved(w, err) }) }
}

func (n *simNode) Term(index uint64) uint64 {
	term, _ := n.rules.MemLog().Term(index)
	return term
}

func (n *simNode) Receive(m *raftpb.Message) error { return n.Process(context.Background(), m) }

func (n *simNode) CheckSnapshot(m *raftpb.Message, h storage.SnapshotHeader) error {
	return n.rules.CheckSnapshot(m, h)
}

// Propose does what kvstore.Propose does after its checks and before it waits.
func (n *simNode) Propose(c *kv.Command) (*proposal.Proposal, error) {
	p := proposal.New(c)
	if err := n.proposals.Reserve(p); err != nil {
		return nil, err
	}
	select {
	case n.store.proposeC <- p:
		return p, nil
	default:
		n.proposals.Release(p)
		return nil, n.store.notProposed()
	}
}

func (n *simNode) Abandon(p *proposal.Proposal) (kv.Result, error) { return n.store.abandonProposal(p) }

func (n *simNode) Linearize(renew ...int64) *consensus.ReadBatch { return n.reads.Join(renew...) }

func (n *simNode) Read(o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error) error {
	o.Consistency = frontend.Stale // the simulation has called Linearize
	return n.store.Read(context.Background(), o, kind, f)
}

func (n *simNode) Subscribe(f watch.Filter) (*watch.Watcher, history.History, error) {
	w, h, _, err := n.store.Subscribe(f, watch.OnlyChanges)
	return w, h, err
}

func (n *simNode) FanOut(next uint64) uint64 { return n.store.FanOut(next) }

func (n *simNode) Change(c *consensus.ChangeRequest) {
	n.tasks.AddRepeated(func() bool {
		if n.rules.Changing() {
			return false
		}
		n.rules.Change(c)
		return true
	})
}

func (n *simNode) TransferLeader(to uint64) {
	n.tasks.Add(func() {
		if to == raft.None {
			to = n.rules.TransferTarget()
		}
		isLeader := n.status.Load().State == raft.StateLeader
		if to != raft.None && (!isLeader || to == n.cfg.ID || n.rules.Peer(to).Alive) {
			n.raw.TransferLeader(to) // a follower passes this on to the leader
		}
	})
}

func (n *simNode) Status() consensus.RaftStatus { return n.status.Load() }
