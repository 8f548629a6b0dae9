package simulation

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"pontoon/internal/testing/simulation/engine"
)

// profile has the parameters of a seed. Each seed enables a random part of the faults (swarm testing), because many
// faults at once hide the effects of a single one. Numbers without a unit are probabilities.
type profile struct {
	members int
	clients int
	faulty  time.Duration // until all faults end

	drop, duplicate, reorder float64
	delay                    time.Duration
	partition, isolate       float64 // per 100 ms, like those below
	cutFor                   time.Duration

	crashAt          float64 // per crash point
	crash, stop      float64
	blackout         float64 // all members lose power
	downFor          time.Duration
	pause            float64
	rates            float64 // clocks run at 1 ± rates
	syncMin, syncMax time.Duration
	slowDisk         time.Duration // maximum extra time per sync on every third member
	priorities       bool          // members have different leader priorities
	stall, failWrite float64
	full, spoil      float64
	spoilSent        float64 // per snapshot that is sent
	change, transfer float64
	versions         bool    // members run different versions
	rollback         float64 // a disk is replaced with an older image
	risk             float64 // per loss that is likely to be missed, or to cost the majority
	loseEntries      bool    // see world.loseEntries
	depose           bool    // see world.deposeLeader
	wrongClock       float64 // per start

	falseReports float64       // that the leader has died
	killLeader   bool          // see world.killLeader
	stallAll     bool          // see world.stallAllDisks
	slowVoter    time.Duration // extra time per sync; see world.needSlowVoter
	linkDelay    time.Duration // in each direction; see world.slowDownLinks

	applyLag      time.Duration
	sluggish      time.Duration // applyLag of every third member, if not 0
	applySingly   bool          // see world.splitCommit
	snapshotTakes time.Duration
	transferTakes time.Duration
	snapEntries   uint64
	catchUp       int64
	watchQueue    int
}

func drawProfile(r *engine.Rand) profile {
	p := profile{
		members:       engine.Pick(r, []int{1, 1, 2, 3, 3, 3, 3, 3, 5, 5}),
		clients:       2 + r.IntN(4),
		faulty:        r.Between(8*time.Second, 20*time.Second),
		delay:         2 * ms,
		syncMin:       100 * time.Microsecond,
		syncMax:       r.Between(200*time.Microsecond, 8*ms),
		applyLag:      r.Between(100*time.Microsecond, 3*ms),
		applySingly:   r.Chance(0.7),
		snapshotTakes: r.Between(2*ms, 300*ms),
		transferTakes: r.Between(2*ms, 600*ms),
		snapEntries:   uint64(5 + r.IntN(60)),
		catchUp:       int64(r.IntN(6000)),
		downFor:       r.Between(200*ms, 4*time.Second),
		cutFor:        r.Between(300*ms, 5*time.Second),
	}
	some := func(p float64, on func()) {
		if r.Chance(p) {
			on()
		}
	}
	some(0.4, func() { p.drop = r.Float(0, 0.15) })
	some(0.4, func() { p.duplicate = r.Float(0, 0.15) })
	some(0.4, func() { p.reorder = r.Float(0, 0.3) })
	some(0.3, func() { p.delay = r.Between(2*ms, 120*ms) })
	some(0.4, func() { p.partition = r.Float(0, 0.08) })
	some(0.4, func() { p.isolate = r.Float(0, 0.06) })
	some(0.4, func() { p.crashAt = r.Float(0, 0.008) })
	some(0.4, func() { p.crash = r.Float(0, 0.05) })
	some(0.3, func() { p.stop = r.Float(0, 0.04) })
	some(0.2, func() { p.blackout = r.Float(0, 0.015) })
	some(0.3, func() { p.pause = r.Float(0, 0.04) })
	some(0.5, func() { p.rates = r.Float(0, 0.1) })
	some(0.3, func() { p.stall = r.Float(0, 0.04) })
	some(0.25, func() { p.failWrite = r.Float(0, 0.02) })
	some(0.2, func() { p.full = r.Float(0, 0.03) })
	some(0.25, func() { p.spoil = r.Float(0, 0.03) })
	some(0.2, func() { p.spoilSent = r.Float(0, 0.3) })
	some(0.5, func() { p.change = r.Float(0, 0.05) })
	some(0.35, func() { p.transfer = r.Float(0, 0.08) })
	some(0.3, func() { p.watchQueue = 1 + r.IntN(8) })
	some(0.2, func() { p.applyLag = r.Between(3*ms, 60*ms) })
	some(0.2, func() { p.snapEntries = 150 + r.Uint64N(500) }) // so rare that followers have to request snapshots
	some(0.1, func() { p.sluggish = r.Between(300*ms, 2*time.Second) })
	some(0.3, func() { p.rollback = r.Float(0.02, 0.05) })
	some(0.4, func() { p.versions = true })
	some(0.25, func() { p.loseEntries = true })
	some(0.5, func() { p.wrongClock = 0.5 })
	some(0.4, func() { p.depose = true })
	some(0.3, func() { p.risk = r.Float(0.1, 0.6) })
	some(0.4, func() { p.slowDisk = r.Between(10*ms, 600*ms) })
	some(0.3, func() { p.priorities = true })
	some(0.3, func() { p.falseReports = r.Float(0, 0.2) })
	some(0.3, func() { p.killLeader = true })
	some(0.3, func() { p.stallAll = true })
	some(0.25, func() {
		p.slowVoter = r.Between(300*ms, 2*time.Second)
		p.catchUp += 32 << 10 // a follower that always lags by more than the leader keeps would never catch up
	})
	some(0.3, func() { p.linkDelay = r.Between(ms, time.Second) })
	return p
}

// injectFaults injects random faults every 100 ms.
func (w *world) injectFaults() {
	if w.healed {
		return
	}
	w.q.After(100*ms, w.injectFaults)
	p, r := &w.prof, w.faults
	factor := 1.0
	if p := w.phase(); p == "installing" || p == "changing" {
		factor = 3 // these phases are short, so faults would rarely hit them
	}
	w.injectLosses(factor)
	up := w.up()
	if len(up) == 0 {
		return
	}
	one := func(chance float64, f func(*member)) {
		if r.Chance(chance * factor) {
			m := engine.Pick(r, up)
			if l := w.leader(); l != nil && r.Chance(0.4) {
				m = l
			}
			if m.process != nil {
				f(m)
			}
		}
	}
	one(p.partition, w.cutOneWay)
	one(p.isolate, w.isolate)
	one(p.crash, func(m *member) {
		power := r.Chance(0.7)
		w.mark(map[bool]string{true: "power loss", false: "kill"}[power], m)
		w.crash(m.process, power)
	})
	one(p.stop, func(m *member) {
		w.mark("stop", m)
		w.transferLeadership(m.process)
		w.q.After(r.Between(ms, 500*ms), func() {
			if m.process != nil {
				w.stop(m.process)
				w.q.After(r.Between(50*ms, p.downFor), func() { w.restart(m) })
			}
		})
	})
	one(p.blackout, func(m *member) {
		w.mark("blackout", m)
		w.crashAll()
	})
	one(p.pause, func(m *member) { w.pause(m, r.Between(50*ms, 4*time.Second)) })
	one(p.stall, func(m *member) { m.disk.stall = true })
	one(p.failWrite, func(m *member) { m.disk.failNext = true })
	one(p.full, func(m *member) {
		if !m.disk.full {
			w.mark("disk full", m)
			w.setFull(m, true)
			w.q.After(r.Between(100*ms, 3*time.Second), func() { w.setFull(m, false) })
		}
	})
	one(p.change, w.changeMembers)
	one(p.transfer, w.moveLeader)
	one(p.falseReports, w.reportFalsely)
}

func (w *world) pause(m *member, duration time.Duration) {
	w.mark("pause", m)
	p := m.process
	p.paused = max(p.paused, w.q.Now()+duration)
	w.q.At(p.paused, func() { w.wake(p); w.applySoon(p) })
}

func (w *world) cutOneWay(m *member) {
	o := engine.Pick(w.faults, w.members)
	if o == m || w.isCut(m, o) {
		return
	}
	w.mark("one-way cut", m)
	w.net.Cut(m.host, o.host, true)
	w.q.After(w.faults.Between(100*ms, w.prof.cutFor), func() { w.net.Cut(m.host, o.host, false) })
}

func (w *world) isolate(m *member) {
	w.mark("isolate", m)
	w.separate(w.faults.Between(100*ms, w.prof.cutFor), m)
}

// separate cuts all connections between some members and the others for a while.
func (w *world) separate(duration time.Duration, some ...*member) {
	set := func(cut bool) {
		for _, m := range some {
			for _, o := range w.members {
				if !slices.Contains(some, o) {
					w.net.Cut(m.host, o.host, cut)
					w.net.Cut(o.host, m.host, cut)
				}
			}
		}
	}
	set(true)
	w.q.After(duration, func() { set(false) })
}

// setFull fills or empties a disk, and lets the process notice it.
func (w *world) setFull(m *member, full bool) {
	m.disk.full = full
	if m.process != nil {
		m.process.machine.Quota.CheckDisk(m.disk.FreeBytes, zap.NewNop())
	}
}

// crashAll cuts the power of all running members.
func (w *world) crashAll() {
	for _, m := range w.up() {
		w.crash(m.process, true)
	}
}

// transferLeadership transfers leadership away from a member that is about to stop.
func (w *world) transferLeadership(p *process) {
	p.node.TransferLeader(raft.None)
	w.wake(p)
}

func (w *world) moveLeader(m *member) {
	p := m.process
	voters := p.table().Voters()
	if len(voters) == 0 {
		return // a joining member that has no snapshot yet
	}
	to := engine.Pick(w.faults, voters)
	w.mark("transfer", m)
	p.node.TransferLeader(to)
	w.wake(p)
}

// heal ends all faults, and starts the members that are down.
func (w *world) heal() {
	w.healed, w.healAt = true, w.q.Now()
	w.net.Heal()
	w.prof.applyLag = min(w.prof.applyLag, 3*ms)
	w.prof.sluggish = 0
	w.prof.slowDisk = 0
	w.line(0, "heal", 0, 0, 0, "")
	for _, m := range w.members {
		w.setFull(m, false)
		m.disk.failNext, m.disk.stall = false, false
		if m.process != nil { // a pause or a stalled disk that has begun continues
			w.healAt = max(w.healAt, m.process.paused, m.process.syncedAt)
		}
		w.restartAfterHeal(m)
	}
}

// deposeLeader separates the leader and another member from the others, and pauses the leader until these have elected a
// new one. The former leader does not know this at first. The reads of both must not miss what the new leader has
// committed. In clusters with three voters, the other member is a learner, so that the others are a majority.
func (w *world) deposeLeader() {
	l := w.leader()
	if !w.prof.depose || l == nil || len(l.process.table().Voters()) < 3 {
		return
	}
	others := slices.DeleteFunc(w.up(), func(m *member) bool { return m == l })
	m := engine.Pick(w.faults, others)
	if len(l.process.table().Voters()) < 5 {
		m = w.addMember()
		c := addition(l.process.table().NextID(), m.url)
		c.Member.Promote = false
		w.proposeChange(l.process, c)
		w.runUntil(w.q.Now() + 2*time.Second)
	}
	if m.process == nil || l.process == nil {
		return
	}
	w.mark("deposed", l)
	duration := 3 * time.Second
	w.separate(duration, l, m)
	w.pause(l, duration/2)
	w.history.readDuring(l, w.q.Now()+duration)
	w.history.readDuring(m, w.q.Now()+duration)
	w.runUntil(w.q.Now() + duration)
}

// loseEntries makes the network lose all log entries from the leader, but not its heartbeats. Another member must soon
// become the leader, and the former one must report the reason.
func (w *world) loseEntries() {
	l := w.leader()
	if !w.prof.loseEntries || l == nil || len(l.process.table().Voters()) < 3 {
		return
	}
	for _, id := range l.process.table().Voters() {
		if w.running(id) == nil {
			return
		}
	}
	committed := func() (index uint64) {
		for _, m := range w.up() {
			index = max(index, m.process.status().Committed)
		}
		return index
	}
	w.mark("entries lost", l)
	w.loses = l
	w.runUntil(w.q.Now() + 6*time.Second)
	before := committed()
	w.runUntil(w.q.Now() + 2*time.Second)
	if committed() == before {
		w.failf("nothing is committed, because the log entries from member %d are lost", l.id)
	}
	if l.process == nil || l.process.status().Stall == nil {
		w.failf("member %d does not report that its log entries were lost", l.id)
	}
	w.loses = nil
}

func (w *world) restartAfterHeal(m *member) {
	if m.process == nil && m.disk.meta.Version != 0 {
		w.q.After(w.faults.Between(0, 100*ms), func() { w.restart(m) })
	}
}
