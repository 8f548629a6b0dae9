package simulation

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"go.etcd.io/raft/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/testing/simulation/engine"
)

// world is the simulation of one seed: a cluster, its clients, the faults, and what was observed from outside.
type world struct {
	seed     uint64
	prof     profile
	q        engine.Queue
	net      *engine.Net
	start    Start
	faults   *engine.Rand // random numbers for faults and delays
	versions *engine.Rand // random numbers for versions
	trace    *engine.Trace
	cover    engine.Cover
	members  []*member                 // including removed ones; members[i] has host i+1
	owners   map[uint64]*member        // by ID, including former IDs
	founded  []membership.ClusterEntry // the members with which the cluster was created
	changes  int                       // membership changes in progress
	healed   bool                      // there are no more faults
	healAt   time.Duration
	loses    *member // if set, all log entries that this member sends are lost
	rate     float64 // of the fastest clock

	stalledUntil time.Duration // no write that starts before this time ends before it

	slow              *slowLinks // nil while the bandwidth is unlimited
	tunedForSlowLinks bool       // applies to members that start from now on

	leaders    map[uint64]uint64    // term → leader
	entries    map[uint64][2]uint64 // index → term, checksum
	hashes     map[uint64]uint64    // index → hash of the data
	removed    map[uint64]uint64    // member → index of its removal
	tables     map[uint64]string    // index of a membership change → member table
	newest     membership.Applied   // the last membership change that any member has applied
	history    *clientHistory
	restores   *restores // nil unless the cluster was created closed
	invariants *invariants
	guarantee
}

// failure is the value of the panic that ends a failed simulation.
type failure string

// failf ends the simulation. The run fails, unless a rollback was missed before: see guarantee.forked.
func (w *world) failf(format string, a ...any) {
	panic(failure(fmt.Sprintf(format, a...))) // panic: Run recovers it
}

func newWorld(seed uint64, start Start, all io.Writer, closed bool) *world {
	r := engine.NewRand(seed)
	w := &world{
		seed:      seed,
		start:     start,
		rate:      1,
		prof:      drawProfile(r.Fork()),
		net:       engine.NewNet(r.Fork()),
		faults:    r.Fork(),
		trace:     engine.NewTrace(200),
		cover:     engine.Cover{},
		leaders:   map[uint64]uint64{},
		entries:   map[uint64][2]uint64{},
		hashes:    map[uint64]uint64{},
		removed:   map[uint64]uint64{},
		tables:    map[uint64]string{},
		owners:    map[uint64]*member{},
		guarantee: guarantee{written: map[uint64]int{}, used: map[uint64]lineage{}},
	}
	w.trace.All = all
	w.history = newClientHistory(w, r.Fork())
	w.versions = r.Fork()
	if closed {
		w.restores = &restores{w: w, rand: r.Fork()}
		w.prof.versions = false // the cluster has the newest level from the start
	}
	w.invariants = newInvariants(w)
	w.net.Drop = w.prof.drop
	w.net.Duplicate = w.prof.duplicate
	w.net.Reorder = w.prof.reorder
	w.net.Max = w.prof.delay
	for i := range w.prof.members {
		w.founded = append(w.founded, membership.ClusterEntry{ID: uint64(i + 1), URL: peerURL(uint64(i + 1))})
	}
	table := membership.New("sim", w.founded, nil)
	table.ClusterLevel = w.firstLevel()
	w.tables[1], w.newest.Table = tableText(table), table
	for _, c := range w.founded {
		w.addMember().bootstrap(c.ID, table, false)
	}
	return w
}

func peerURL(host uint64) string { return fmt.Sprintf("http://10.0.0.%d:1", host) }

// addMember adds a machine with an empty disk.
func (w *world) addMember() *member {
	host := uint64(len(w.members) + 1)
	m := &member{w: w, host: host, url: peerURL(host), level: w.firstLevel()}
	m.rate = 1 + w.faults.Float(-w.prof.rates, w.prof.rates)
	w.rate = max(w.rate, m.rate)
	m.disk = newDisk(m)
	w.members = append(w.members, m)
	return m
}

// at returns the member at the URL of an entry of the member table. It may have another ID.
func (w *world) at(x membership.Member) *member {
	return w.members[slices.IndexFunc(w.members, func(m *member) bool { return m.url == x.PeerURLs[0] })]
}

// running returns the process that has this ID, or nil if there is none.
func (w *world) running(id uint64) *process {
	if m := w.owners[id]; m != nil && m.id == id {
		return m.process
	}
	return nil
}

func (w *world) config(m *member) config.Config {
	cfg := config.Default()
	cfg.ID = m.id
	cfg.Cluster = append(slices.Clone(w.founded), membership.ClusterEntry{ID: m.id, URL: m.url})
	cfg.Level = m.level
	if w.tunedForSlowLinks {
		cfg.ElectionTicks = slowElectionTicks
		return cfg
	}
	cfg.SnapshotEntries, cfg.CatchUpBytes = w.prof.snapEntries, w.prof.catchUp
	// Leaders then split appends, and followers acknowledge parts of them. But this also limits the bytes in flight, so
	// a voter that stays slow would receive entries more slowly than the clients write them.
	if w.seed%3 == 0 && w.prof.slowVoter == 0 {
		cfg.MaxAppendBytes = 200
	}
	if w.prof.priorities {
		cfg.LeaderPriority = int((w.seed + m.host) % 3)
	}
	return cfg
}

func (w *world) line(who uint64, what string, a, b, c uint64, text string) {
	w.trace.Add(engine.Line{At: w.q.Now(), Who: who, What: what, A: a, B: b, C: c, Text: text})
}

// logger returns a logger that fails the simulation if a node logs an error that no fault explains.
func (w *world) logger(m *member) *zap.Logger {
	encoder := zapcore.NewJSONEncoder(zapcore.EncoderConfig{})
	core := zapcore.NewCore(encoder, zapcore.AddSync(io.Discard), zapcore.InfoLevel)
	return zap.New(core, zap.Hooks(func(e zapcore.Entry) error {
		w.line(m.id, "logs: "+e.Message, 0, 0, 0, "")
		switch {
		case strings.Contains(e.Message, "disk is hung"):
			w.cover.Hit("transfer/hung disk")
			return nil
		case strings.Contains(e.Message, "higher --leader-priority"):
			w.cover.Hit("transfer/priority")
			return nil
		case e.Level < zapcore.ErrorLevel:
			return nil
		case e.Message == "rejected a snapshot" && w.prof.spoilSent+w.prof.spoil > 0:
			return nil
		case strings.HasPrefix(e.Message, "a snapshot on this disk is damaged") && w.prof.spoil > 0:
			w.mark("snapshot written again", m)
			return nil
		}
		w.failf("member %d logs: %s", m.id, e.Message)
		return nil
	}))
}

// up returns the running members.
func (w *world) up() (up []*member) {
	for _, m := range w.members {
		if m.process != nil {
			up = append(up, m)
		}
	}
	return up
}

// leader returns a member that considers itself the leader, or nil if there is none.
func (w *world) leader() *member {
	for _, m := range w.members {
		if m.process != nil && m.process.status().State == raft.StateLeader {
			return m
		}
	}
	return nil
}

// mark counts a fault, with the role of the affected member and the phase of the cluster.
func (w *world) mark(fault string, m *member) {
	role := "down"
	if m.process != nil {
		switch now := m.process.status().SoftState; {
		case now.State == raft.StateLeader:
			role = "leader"
		case now.State != raft.StateFollower:
			role = "candidate"
		default:
			role = "follower"
			if x, ok := m.process.table().Get(m.id); !ok || x.Learner {
				role = "learner"
			}
		}
	}
	w.cover.Hit(fault + "/" + role + "/" + w.phase())
	w.line(m.id, fault, 0, 0, 0, "")
}

// phase returns what the cluster is doing.
func (w *world) phase() string {
	l := w.leader()
	if l == nil {
		return "electing"
	}
	for _, m := range w.members {
		if m.process != nil && m.process.installing > 0 {
			return "installing"
		}
	}
	for _, m := range l.process.table().Members {
		if m.Learner || w.changes > 0 {
			return "changing"
		}
	}
	return "steady"
}

// runFaultyPhase starts the members and the clients, and runs until the cluster has had time to recover from its faults.
func (w *world) runFaultyPhase(startClients func()) {
	for _, m := range w.members {
		w.q.After(w.faults.Between(0, 300*ms), func() { w.restart(m) })
	}
	startClients()
	w.q.After(100*ms, w.injectFaults)
	w.runUntil(w.prof.faulty)
	w.heal()
	w.runUntil(w.q.Now() + healthyFor)
	w.majorityLost = w.lacksMajority()
}

// simulate runs all phases.
func (w *world) simulate() {
	w.runFaultyPhase(w.history.begin)
	if !w.majorityLost {
		w.history.checkExpired()
		w.stallAllDisks()
		w.killLeader()
		w.loseEntries()
		w.deposeLeader()
		w.needSlowVoter()
		w.slowDownLinks()
		w.settle()
	}
	w.history.check()
}

func (w *world) runUntil(t time.Duration) {
	for w.q.Now() < t && w.q.Step() {
	}
}

// afterApply runs after a process has applied entries.
func (w *world) afterApply(p *process) {
	w.history.recordEvents(p)
	w.history.checkLeases(p)
	if w.restores != nil {
		w.restores.checkData(p)
	}
	// A new member is started as soon as any process has it in its member table.
	table := p.table()
	for _, m := range table.Members {
		if x := w.at(m); x.id == 0 {
			w.admit(x, m.ID, table)
		}
	}
}

// healthyFor is how long clients continue after all faults have ended.
const healthyFor = 5 * time.Second

// settleIn is the time within which all members must then write, read and have the same data.
const settleIn = 40 * time.Second

// settle waits until this is the case.
func (w *world) settle() {
	deadline := w.q.Now() + settleIn
	w.history.stop()
	for {
		why := w.unsettled()
		if why == "" {
			w.line(0, "settled", 0, 0, 0, "")
			return
		}
		if w.q.Now() > deadline || !w.q.Step() {
			w.failf("%v after all faults have ended: %s", settleIn, why)
		}
	}
}

// unsettled returns what is still missing, or "" if nothing is.
func (w *world) unsettled() string {
	if why := w.history.unsettled(); why != "" {
		return why
	}
	l := w.leader()
	if l == nil {
		return "there is no leader"
	}
	table := l.process.table()
	at, hash := l.process.machine.Shared.Applied.At(), l.process.machine.Data.State.Hash()
	for _, m := range table.Members {
		x := w.at(m)
		switch {
		case x.id != m.ID && w.history.forgotten(x):
			continue // an operator has to replace it
		case w.running(m.ID) == nil:
			return fmt.Sprintf("member %d is not running", m.ID)
		case m.Learner && m.Promote:
			return fmt.Sprintf("member %d is still a learner", m.ID)
		case x.process.machine.Shared.Applied.At() != at:
			return fmt.Sprintf("member %d has applied entry %d, the leader %d", m.ID, x.process.machine.Shared.Applied.At(), at)
		case x.process.machine.Data.State.Hash() != hash:
			return fmt.Sprintf("member %d differs from the leader at entry %d", m.ID, at)
		}
	}
	return ""
}
