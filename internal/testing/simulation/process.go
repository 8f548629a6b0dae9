package simulation

import (
	"errors"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/join"
	"pontoon/internal/replication/storage"
)

const ms = time.Millisecond

// member is a machine in the cluster. Its disk outlives its processes, and its URL outlives its IDs.
type member struct {
	w       *world
	host    uint64 // its address in the network
	url     string
	id      uint64 // the ID on its disk, or 0 until it has joined
	disk    *Disk
	rate    float64  // speed of its clock; a correct clock has 1
	process *process // nil while the member is down or retired
	gone    bool     // it does not run again, unless an image is restored
	level   int      // highest feature level that the installed version supports

	extraSync time.Duration // added to each sync, even after the faults have ended

	images    []image // older states of the disk, oldest first
	restored  bool    // it has been rolled back
	dismissed bool    // an operator has removed it
}

// bootstrap gives the member an ID and a new data directory.
func (m *member) bootstrap(id uint64, table *membership.Table, joined bool) {
	m.disk = newDisk(m)
	m.id = id
	m.w.owners[id] = m
	m.disk.bootstrap(id, table, joined)
}

// process is a running member. The world calls its node and its state machine, which have no goroutines here.
type process struct {
	member  *member
	cfg     config.Config
	node    Node
	machine *fsm.FSM

	appliedTable *membership.Table // as of the last applied entry
	atStart      uint64            // last entry that was known to be committed at the start

	paused      time.Duration // the whole process is frozen until then
	roundDue    bool          // a round is in the event queue
	applyDue    bool          // so is a call of apply
	deliveryDue bool          // so is a delivery to the watchers
	next        uint64        // first revision that was not delivered to the watchers
	peers       map[uint64]bool
	transfers   map[transferID]bool // snapshots that it is sending or verifying
	waiting     []*waiter
	unapplied   []*fsm.Commit // taken from the node, but not applied yet
	installing  int           // snapshots that are being sent to this process
	applyFailed bool          // the state machine has stopped, and the process is about to end

	writing    *storage.Write // the write that the disk is working on, or nil
	syncedAt   time.Duration  // when it ends
	unreported bool           // the raft loop has not learned yet that the last write has ended
	stopping   bool           // the raft loop has ended

	origins  map[*raftpb.Message]origin // of the messages that it has received but not admitted
	admitted map[uint64]lineage         // by sender: the latest state of its disk in any message that raft was given
}

// waiter is a request that waits. poll reports whether it is done; end is called if the process ends.
type waiter struct {
	poll func() bool
	end  func()
}

// epoch is the time at which a simulation begins.
var epoch = time.Unix(1_700_000_000, 0)

// clock returns the time that the process reads.
func (p *process) clock() time.Time {
	return epoch.Add(time.Duration(float64(p.member.w.q.Now()) * p.member.rate))
}

// afterFunc calls f after a delay on the clock of the process, and then runs a round.
func (p *process) afterFunc(delay time.Duration, f func()) {
	w := p.member.w
	w.q.After(time.Duration(float64(delay)/p.member.rate), func() {
		f()
		w.wake(p)
	})
}

// crashSignal is the value of a panic that ends a process in the middle of a round.
type crashSignal struct{ p *process }

// crashPoint may end the process between two effects of the raft loop. Places that are rarely reached have a higher
// factor.
func (w *world) crashPoint(p *process, where string, often float64) {
	if !w.healed && !p.stopping && w.faults.Chance(w.prof.crashAt*often) {
		w.mark("crash "+where, p.member)
		panic(crashSignal{p}) // panic: run recovers it
	}
}

// boot starts a process with the member's disk.
func (w *world) boot(m *member) {
	r, err := m.disk.load()
	switch {
	case errors.Is(err, storage.ErrRetired):
		w.rejoin(m)
		return
	case err != nil && (len(m.disk.spoiled) > 0 || m.disk.logDamaged):
		w.retire(m, "damage", err)
		w.rejoin(m)
		return
	case err != nil:
		w.failf("member %d does not start: %v", m.id, err)
	case r.Snap.Index == 0 && !w.mayResumeJoin(m):
		return
	}
	incarnation, err := m.disk.NextIncarnation(r.SeenIncarnation())
	must(err)
	w.chooseVersion(m, r)
	w.invariants.started(m, r)
	p := &process{
		member:    m,
		cfg:       w.config(m),
		atStart:   r.Hard.GetCommit(),
		peers:     map[uint64]bool{},
		transfers: map[transferID]bool{},
		origins:   map[*raftpb.Message]origin{},
		admitted:  map[uint64]lineage{},
	}
	m.process = p
	p.node, p.machine, err = w.start(Env{
		Config:      p.cfg,
		Incarnation: incarnation,
		Loaded:      r,
		Disk:        m.disk,
		Peers:       (*Transport)(p),
		Logger:      w.logger(m),
		Clock:       p.clock,
		AfterFunc:   p.afterFunc,
		Admitted:    p.checkAdmitted,
	})
	if err != nil {
		w.failf("member %d: %v", m.id, err)
	}
	p.appliedTable = p.table()
	p.machine.StartWriter = func(h storage.SnapshotHeader, state *kv.State) { w.writeSnapshot(p, h, state) }
	if w.prof.watchQueue > 0 {
		p.machine.Shared.Watches.SetQueue(w.prof.watchQueue, 1<<20)
	}
	p.next = p.machine.Shared.Revision.At() + 1
	w.line(m.id, "start", r.Snap.Index, r.Hard.GetCommit(), incarnation, "")
	w.checkHash(p)
	if r.Snap.Index > 0 {
		w.checkTable(p, &r.Snap)
	}
	if r.Snap.Index == 0 { // a joining member got the list from the cluster
		for _, o := range w.members {
			p.peers[o.id] = true
		}
	}
	w.run(p, func() error { p.node.Begin(); return nil })
	w.history.readEarly(p)
	w.wake(p)
	interval := time.Duration(float64(p.cfg.TickInterval) / m.rate)
	w.q.After(w.faults.Between(0, interval), func() { w.tick(p, interval) })
	w.redial(p)
	w.publishLevel(p)
}

// redial keeps connecting to the peers, as rafthttp does. So a member learns that it was removed.
func (w *world) redial(p *process) {
	w.q.After(w.faults.Between(100*ms, 2*time.Second), func() {
		if p.member.process != p {
			return
		}
		for _, o := range w.up() {
			reachable := p.dials(o) && !w.isCut(p.member, o) && o.process.paused <= w.q.Now()
			if reachable && o.process.table().IsRemoved(p.cfg.ID) {
				w.noticeRemoval(p, o.process)
			}
		}
		w.redial(p)
	})
}

// dials reports whether the process connects to the URL of a member, which may have another ID by now.
func (p *process) dials(o *member) bool {
	for id := range p.peers {
		if p.member.w.owners[id] == o {
			return true
		}
	}
	return false
}

// tick replaces the loop's time.Ticker: while the process is paused, it keeps one tick and drops the others.
func (w *world) tick(p *process, interval time.Duration) {
	if p.member.process != p {
		return
	}
	w.q.After(max(interval, p.paused-w.q.Now()), func() { w.tick(p, interval) })
	if p.paused > w.q.Now() {
		w.q.At(p.paused, func() { w.run(p, p.node.Tick) })
		return
	}
	w.run(p, p.node.Tick)
}

// wake schedules a round.
func (w *world) wake(p *process) {
	if p.roundDue || p.member.process != p {
		return
	}
	p.roundDue = true
	w.q.At(max(p.paused, w.q.Now()+w.faults.Between(0, ms/5)), func() { p.roundDue = false; w.run(p, p.node.Round) })
}

// run calls f on the raft loop, as soon as the process is not paused, and handles its result.
func (w *world) run(p *process, f func() error) {
	switch {
	case p.member.process != p:
		return
	case p.paused > w.q.Now():
		w.q.At(p.paused, func() { w.run(p, f) })
		return
	}
	defer func() {
		if r := recover(); r != nil {
			if c, ok := r.(crashSignal); ok && c.p == p {
				w.crash(p, w.faults.Chance(0.5))
				return
			}
			panic(r) // panic: Run recovers it
		}
	}()
	err := f()
	if p.node.PendingCommits() > 0 {
		w.cover.Hit("apply/behind")
	}
	if errors.Is(err, ErrRemoved) {
		w.remove(p)
		return
	}
	if errors.Is(err, storage.ErrRetired) {
		w.stop(p)
		w.restartSoon(p.member)
		return
	}
	if err != nil {
		if w.stopIfOutdated(p, err) {
			return
		}
		injected := errors.Is(err, storage.ErrDisk) && (p.diskEnded() || p.member.disk.fileFailed)
		if !injected {
			w.failf("member %d ends: %v", p.member.id, err)
		}
		w.line(p.member.id, "ends, its disk fails", 0, 0, 0, "")
		w.crash(p, true)
		if w.healed { // the loop learned late about an earlier failure
			w.restartAfterHeal(p.member)
		}
		return
	}
	if p.diskEnded() {
		w.failf("member %d continues after its disk has failed", p.member.id)
	}
	w.checkLeader(p)
	w.invariants.committed(p.member, p.status().Committed, p.status().Term)
	if !p.unreported {
		w.invariants.published(p)
	}
	w.startWrite(p)
	if p.node.Busy() {
		w.wake(p)
	}
	w.applySoon(p)
	p.poll()
}

// table is the member table as of the last committed entry.
func (p *process) status() consensus.RaftStatus { return p.node.Status() }
func (p *process) table() *membership.Table     { return p.status().Members }

func (p *process) diskEnded() bool { return p.member.disk.failed }

// applySoon schedules a call of apply if there is something to apply.
func (w *world) applySoon(p *process) {
	if p.applyDue || p.member.process != p || len(p.node.Commits())+len(p.unapplied)+len(p.node.SnapshotRequests()) == 0 {
		return
	}
	p.applyDue = true
	lag := w.prof.applyLag
	if w.sluggish(p) {
		lag = w.prof.sluggish
	}
	w.q.At(max(p.paused, w.q.Now())+w.faults.Between(0, lag), func() {
		p.applyDue = false
		if p.member.process != p {
			return
		}
		if p.paused <= w.q.Now() {
			w.apply(p)
		}
		w.applySoon(p)
	})
}

func (w *world) sluggish(p *process) bool { return w.prof.sluggish > 0 && p.member.host%3 == 1 }

// apply does what kvstore.readCommits does, once.
func (w *world) apply(p *process) {
	if p.applyFailed {
		return
	}
	if len(p.unapplied) == 0 { // no select statement, because that would choose at random
		switch {
		case len(p.node.SnapshotRequests()) > 0:
			<-p.node.SnapshotRequests()
			p.machine.Snapshot()
			return
		case len(p.node.Commits()) > 0:
			p.unapplied = w.splitCommit(<-p.node.Commits())
		default:
			return
		}
	}
	c := p.unapplied[0]
	p.unapplied = p.unapplied[1:]
	w.checkChanges(p, c)
	if c.Snapshot != nil {
		w.checkTable(p, c.Snapshot)
		w.line(p.member.id, "load snapshot", c.Snapshot.Index, c.Snapshot.Term, 0, "")
	}
	before := p.machine.Shared.Applied.At()
	for _, e := range c.Entries {
		w.checkEntry(p, e, before)
		w.checkLevel(p, e)
		before = e.GetIndex()
	}
	if !p.applyCommit(c) {
		w.q.After(0, func() { w.crash(p, false); w.restartSoon(p.member) })
		return
	}
	w.line(p.member.id, "apply", p.machine.Shared.Applied.At(), p.machine.Shared.Revision.At(), uint64(len(c.Entries)), "")
	if p.machine.Shared.Applied.At() > p.status().Last {
		w.cover.Hit("disk/behind the data")
	}
	w.checkHash(p)
	w.afterApply(p)
	w.wake(p)
	w.deliverChanges(p)
	p.poll()
}

// applyCommit applies a commit, and keeps appliedTable up to date. It returns false if the state machine has stopped,
// because a snapshot was damaged between its installation and its use.
func (p *process) applyCommit(c *fsm.Commit) bool {
	if p.applyFailed {
		return false
	}
	if err := p.machine.Process(c); err != nil {
		p.applyFailed = c.Snapshot != nil && p.member.disk.spoiled[c.Snapshot.Index]
		if p.applyFailed {
			return false
		}
		p.member.w.failf("member %d: apply: %v", p.member.id, err)
	}
	if c.Snapshot != nil {
		p.appliedTable = c.Snapshot.Members
	}
	for _, e := range c.Entries {
		for _, change := range c.Changes {
			if change.Index == e.GetIndex() {
				p.appliedTable = change.Table
			}
		}
	}
	return true
}

// splitCommit splits a commit into single entries, so that the data of the members can be compared after each one.
func (w *world) splitCommit(c *fsm.Commit) []*fsm.Commit {
	if !w.prof.applySingly || len(c.Entries) < 2 {
		return []*fsm.Commit{c}
	}
	var parts []*fsm.Commit
	if c.Snapshot != nil {
		parts = append(parts, &fsm.Commit{Snapshot: c.Snapshot})
	}
	for _, e := range c.Entries {
		parts = append(parts, &fsm.Commit{Entries: []*raftpb.Entry{e}, Changes: c.Changes})
	}
	return parts
}

// deliverChanges schedules a delivery of new changes to the watchers, as kvstore.dispatch does.
func (w *world) deliverChanges(p *process) {
	if p.deliveryDue || len(p.machine.Shared.Changes) == 0 {
		return
	}
	p.deliveryDue = true
	w.q.After(w.faults.Between(0, w.prof.applyLag), func() {
		p.deliveryDue = false
		if p.member.process != p {
			return
		}
		select {
		case <-p.machine.Shared.Changes:
			p.next = p.node.FanOut(p.next)
		default:
		}
		p.poll()
	})
}

// wait calls poll after each step of the process, until it returns true.
func (p *process) wait(poll func() bool, end func()) {
	p.waiting = append(p.waiting, &waiter{poll, end})
}

// poll calls the waiters. They may add new ones.
func (p *process) poll() {
	if p.paused > p.member.w.q.Now() {
		return
	}
	asked := p.waiting
	p.waiting = nil
	var kept []*waiter
	for _, x := range asked {
		if !x.poll() {
			kept = append(kept, x)
		}
	}
	p.waiting = append(kept, p.waiting...)
}

// writeSnapshot does what FSM.WriteSnapshot does, with time for other events between its steps.
func (w *world) writeSnapshot(p *process, h storage.SnapshotHeader, state *kv.State) {
	w.line(p.member.id, "begins a snapshot", h.Index, h.Term, 0, "")
	w.q.After(w.faults.Between(ms, w.prof.snapshotTakes), func() {
		if p.member.process != p {
			return
		}
		size, err := p.member.disk.WriteSnapshot(h, state)
		d := fsm.Snapshot{Header: h, Bytes: size, Err: err}
		ended := func() {
			if p.member.process != p {
				return
			}
			p.machine.SnapshotEnded(d)
			w.applySoon(p)
		}
		p.node.RecordSnapshot(d, func() { w.q.After(w.faults.Between(0, 5*ms), ended) })
		w.wake(p)
	})
}

// crash ends the process immediately. With power, the disk loses what was not synced, and the peers get no signal.
func (w *world) crash(p *process, power bool) {
	if p.member.process != p {
		return
	}
	p.member.process = nil
	lost := p.member.disk.crash(w.faults, power)
	w.line(p.member.id, "crash", uint64(lost), p.status().Last, p.status().Term, "")
	if lost > 0 {
		w.cover.Hit("crash/loses records")
	}
	p.endWaits()
	if !power {
		w.reportDown(p.member)
	}
	if !w.healed {
		w.q.After(w.faults.Between(50*ms, w.prof.downFor), func() { w.restart(p.member) })
	}
}

// restartSoon starts a member again, even if the faults have ended.
func (w *world) restartSoon(m *member) {
	w.q.After(w.faults.Between(ms, 100*ms), func() { w.restart(m) })
}

// mayResumeJoin reports whether a member that has not received its first snapshot may start. It asks the others again,
// and retires if it was replaced, as in join.Starter.
func (w *world) mayResumeJoin(m *member) bool {
	for _, o := range w.up() {
		table := o.process.table()
		m.level = max(m.level, table.Level())
		if err := join.CheckJoin(table, w.config(m), m.disk.meta.InstanceID, o.url); errors.Is(err, storage.ErrRefused) {
			w.cover.Hit("join/refused")
			if _, replaced := table.Current(m.id); replaced {
				w.retire(m, "old ID", join.ErrReplaced)
				w.rejoin(m)
			} else {
				m.gone = true
			}
			return false
		}
	}
	return true
}

func (w *world) restart(m *member) {
	if m.process != nil || m.gone {
		return
	}
	w.boot(m)
	if m.process != nil {
		w.mark("restart", m)
		if w.healed { // it was shutting down when the faults ended
			w.healAt = max(w.healAt, w.q.Now())
		}
	}
}

// stop shuts the process down.
func (w *world) stop(p *process) {
	p.node.Shutdown()
	w.finishWrites(p)
	p.machine.StartWriter = func(storage.SnapshotHeader, *kv.State) {}
	p.member.process = nil
	for c := range p.node.Commits() {
		p.unapplied = append(p.unapplied, c)
	}
	for _, c := range p.unapplied {
		if p.applyCommit(c) {
			w.checkChanges(p, c)
		}
	}
	w.line(p.member.id, "stop", p.machine.Shared.Applied.At(), p.status().Last, p.status().Term, "")
	if !p.applyFailed { // a process that could not load a snapshot has no data
		w.history.recordEvents(p)
		p.paused = 0
		p.poll() // deliver the results that exist
	}
	p.endWaits()
	w.reportDown(p.member)
}

func (p *process) endWaits() {
	waiting := p.waiting
	p.waiting = nil
	for _, x := range waiting {
		x.end()
	}
}

// remove stops a member that was removed from the cluster.
func (w *world) remove(p *process) {
	p.member.gone = true
	w.cover.Hit("removed")
	w.stop(p)
}
