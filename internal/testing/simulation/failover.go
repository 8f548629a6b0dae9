package simulation

import (
	"slices"
	"time"

	"pontoon/internal/testing/simulation/engine"
)

// The scenarios in this file run after the random faults have ended, so they can demand progress within a fixed time.

// reportDown tells the running peers of m that its process has died, as their transports would. The report may overtake
// the last messages of that process.
func (w *world) reportDown(m *member) {
	for _, o := range w.up() {
		if o != m && w.connected(m, o) {
			w.reportDownTo(o.process, m.id)
		}
	}
}

func (w *world) reportDownTo(p *process, id uint64) {
	w.q.After(w.faults.Between(w.net.Min, w.net.Max), func() {
		w.run(p, func() error {
			p.node.ReportDown(id)
			return p.node.Round()
		})
	})
}

// reportFalsely tells one member, or all of them, that the leader has died, although it is running.
func (w *world) reportFalsely(m *member) {
	l := w.leader()
	switch {
	case l == nil:
	case l == m:
		w.mark("false report to all", m)
		w.reportDown(l)
	default:
		w.mark("false report", m)
		w.reportDownTo(m.process, l.id)
	}
}

// steadyLeader returns the leader if the cluster has at least three voters, all its members are running, and its
// membership is not changing. Otherwise it returns nil.
func (w *world) steadyLeader() *member {
	l := w.leader()
	if l == nil || w.phase() != "steady" || len(l.process.table().Voters()) < 3 {
		return nil
	}
	for _, id := range l.process.table().Voters() {
		if w.running(id) == nil {
			return nil
		}
	}
	return l
}

// followers returns the other voters of a leader that steadyLeader has returned, in random order.
func (w *world) followers(l *member) (shuffled []*member) {
	for _, id := range l.process.table().Voters() {
		if id != l.id {
			shuffled = slices.Insert(shuffled, w.faults.IntN(len(shuffled)+1), w.owners[id])
		}
	}
	return shuffled
}

// commitsInNewTerm runs the simulation until a leader of a later term has committed an entry, but at most for limit. It
// reports whether that has happened.
func (w *world) commitsInNewTerm(term uint64, limit time.Duration) bool {
	for deadline := w.q.Now() + limit; w.q.Now() < deadline && w.q.Step(); {
		if l := w.leader(); l != nil && l.process.node.Term(l.process.status().Committed) > term {
			return true
		}
	}
	return false
}

// killLeader kills the leader's process. The others must replace it before any election timeout could have expired.
// Before that, a false report to one follower must have no effect.
func (w *world) killLeader() {
	const limit = 350 * ms
	l := w.steadyLeader()
	if !w.prof.killLeader || l == nil {
		return
	}
	term := l.process.status().Term
	w.reportFalsely(w.followers(l)[0])
	if w.commitsInNewTerm(term, time.Second) {
		if !w.prof.priorities {
			w.failf("a false report to one follower has deposed member %d", l.id)
		}
		return
	}
	if l != w.steadyLeader() {
		return
	}
	w.mark("leader killed", l)
	w.crash(l.process, false)
	if !w.commitsInNewTerm(term, limit) {
		w.failf("nothing is committed %v after the process of leader %d has died", limit, l.id)
	}
	w.restart(l)
	w.runUntil(w.q.Now() + time.Second)
}

// stallAllDisks stalls the disks of all members at the same moment. No member is better off than another, so none may
// give up its leadership or its clients, and reads must continue.
func (w *world) stallAllDisks() {
	l := w.steadyLeader()
	if !w.prof.stallAll || w.prof.priorities || l == nil {
		return
	}
	w.mark("all disks stall", l)
	term := l.process.status().Term
	w.stalledUntil = w.q.Now() + 6*time.Second
	w.runUntil(w.stalledUntil - time.Second)
	for _, m := range append(w.followers(l), l) {
		if m.process.status().HangsAloneFor > 0 {
			w.failf("member %d assumes that a majority works without its disk, although all disks have stalled", m.id)
		}
		w.history.linearize(m.process, 500*ms, func(err error) {
			if err != nil {
				w.failf("a read on member %d fails while all disks have stalled: %v", m.id, err)
			}
		})
	}
	w.runUntil(w.stalledUntil + time.Second)
	if now := l.process.status().Term; now != term {
		w.failf("a stall of all disks has raised the term from %d to %d", term, now)
	}
}

// needSlowVoter makes the syncs of one voter slow for the rest of the run. Then it crashes the leader and as many other
// voters as may fail, so that no election can succeed without the slow one.
func (w *world) needSlowVoter() {
	l := w.steadyLeader()
	if w.prof.slowVoter == 0 || l == nil {
		return
	}
	followers := w.followers(l)
	slow, failing := followers[0], slices.Concat(followers[1:len(followers)/2], []*member{l})
	slow.extraSync = w.prof.slowVoter
	w.runUntil(w.q.Now() + w.faults.Between(0, 2*time.Second))
	if l != w.steadyLeader() {
		return
	}
	w.mark("slow voter needed", l)
	term := l.process.status().Term
	for _, m := range failing {
		w.crash(m.process, engine.Pick(w.faults, []bool{false, true}))
	}
	// This is enough for the writes in progress, several split votes with two syncs each, and the new leader's entry.
	limit := 5*time.Second + 12*w.prof.slowVoter
	if !w.commitsInNewTerm(term, limit) {
		w.failf("nothing is committed after %v, while the syncs of member %d take %v", limit, slow.id, slow.extraSync)
	}
	for _, m := range failing {
		w.restart(m)
	}
}
