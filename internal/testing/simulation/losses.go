package simulation

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/join"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/simulation/engine"
)

// Any disk may be rolled back or damaged at any time, whether its member is running, down, retired or removed. This
// file only makes some moments more likely than others. guarantee.go decides afterward which checks apply.

// image is a copy of a disk.
type image struct {
	disk   *Disk
	voters []uint64 // of the cluster at that time
}

// injectLosses is called every 100 ms. factor multiplies the probabilities.
func (w *world) injectLosses(factor float64) {
	r := w.faults
	if w.prof.rollback > 0 {
		for _, m := range w.members {
			if m.id != 0 && r.Chance(0.1) {
				w.takeImage(m)
			}
		}
	}
	if r.Chance(w.prof.rollback * factor) {
		if m := w.victim(); len(m.images) > 0 && w.risks(m) && (w.reachesAll(m) || r.Chance(w.prof.risk)) {
			w.rollBack(m)
		}
	}
	if r.Chance(w.prof.spoil * factor) {
		switch m := w.victim(); {
		case m.id == 0 || !w.risks(m):
		case len(m.disk.recorded) > 0 && r.Chance(0.5): // harmless if the member replaces the snapshot before it stops
			m.disk.spoil(r, m.disk.recorded[len(m.disk.recorded)-1:])
			w.mark("rot", m)
		default:
			w.damage(m)
		}
	}
}

// victim chooses a member, often a learner or the leader.
func (w *world) victim() *member {
	if x := engine.Pick(w.faults, w.newest.Table.Members); x.Learner {
		return w.at(x)
	}
	if l := w.leader(); l != nil && w.faults.Chance(0.25) {
		return l
	}
	return engine.Pick(w.faults, w.members)
}

// risks decides whether m loses its disk now. Only some seeds have losses that are likely to cost the majority,
// because little happens in the rest of such a run.
func (w *world) risks(m *member) bool {
	voters := w.newest.Table.Voters()
	intact := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool {
		o := w.owners[id]
		return o == nil || o == m || w.hasFailed(id) || w.hasLostWrites(o.disk) ||
			o.disk.logDamaged || len(o.disk.spoiled) > 0
	})
	return 2*len(intact) > len(voters) || w.faults.Chance(w.prof.risk)
}

// reachesAll reports whether all other members are running and connected to m. Otherwise they are likely to miss a
// rollback, and fewer checks apply after that. So only some seeds take this risk.
func (w *world) reachesAll(m *member) bool {
	return !slices.ContainsFunc(w.newest.Table.Members, func(x membership.Member) bool {
		o := w.at(x)
		return o != m && (o.process == nil || !w.connected(m, o))
	})
}

// takeImage copies the disk of m. Images of all ages remain, because a random one is dropped.
func (w *world) takeImage(m *member) {
	if len(m.images) == 3 {
		i := w.faults.IntN(len(m.images))
		m.images = slices.Delete(m.images, i, i+1)
	}
	m.images = append(m.images, image{m.disk.copy(), w.newest.Table.Voters()})
}

// markLoss counts a loss with its circumstances.
func (w *world) markLoss(kind string, m *member) {
	w.mark(kind, m)
	table := w.newest.Table
	w.cover.Hit(fmt.Sprintf("%s/voters: %d", kind, len(table.Voters())))
	if x, _ := table.Get(m.id); x.Learner {
		w.cover.Hit(kind + "/of a learner")
	}
	if w.changes > 0 || slices.ContainsFunc(table.Members, func(x membership.Member) bool { return x.Promote }) {
		w.cover.Hit(kind + "/during a change")
	}
	if w.lost != "" {
		w.cover.Hit(kind + "/after another loss")
	}
	if slices.ContainsFunc(w.up(), func(o *member) bool { return o != m && o.process.paused > w.q.Now() }) {
		w.cover.Hit(kind + "/paused peer")
	}
}

// rollBack replaces the disk of m with one of its images. The member may then start several times before it reaches any
// peer.
func (w *world) rollBack(m *member) {
	r := w.faults
	from := engine.Pick(r, m.images)
	w.markLoss("rollback", m)
	if from.disk.meta.MemberID != m.id {
		w.cover.Hit("rollback/before a replacement")
		w.lost = "rollback" // of everything that the member has written with its present ID
	} else if !slices.Equal(from.voters, w.newest.Table.Voters()) {
		w.cover.Hit("rollback/before a change")
	}
	if m.process != nil {
		w.crash(m.process, true)
	}
	m.id = from.disk.meta.MemberID
	m.disk = from.disk.copy()
	m.gone = false
	m.restored = true
	if w.hasLostWrites(m.disk) {
		w.lost = "rollback"
	}
	for range r.IntN(4) {
		_, err := m.disk.NextIncarnation(0)
		must(err)
	}
	switch cutFor := r.Between(100*ms, w.prof.cutFor); r.IntN(6) {
	case 0: // it campaigns before any handshake
		w.separate(cutFor, m)
	case 1: // it reaches only one peer, which may be the one that knows least
		w.separate(cutFor, m, engine.Pick(r, w.members))
	case 2: // a peer keeps sending messages that are meant for the previous start
		w.cutOneWay(m)
	case 3: // all peers restart too, and forget the positions that would reveal the rollback
		if w.prof.risk > 0 {
			w.crashAll()
		}
	}
	// After a quick start, messages from before the rollback are still in the network.
	w.q.After(r.Between(ms, engine.Pick(r, []time.Duration{10 * ms, w.prof.downFor})), func() { w.restart(m) })
}

// damage damages the log of m, or all its snapshots. The member notices this at its next start.
func (w *world) damage(m *member) {
	w.markLoss("damage", m)
	if len(m.disk.recorded) > 0 && w.faults.Chance(0.5) {
		m.disk.spoil(w.faults, m.disk.recorded)
	} else {
		m.disk.logDamaged = true
	}
	if m.process != nil && w.faults.Chance(0.7) {
		w.crash(m.process, true)
	}
}

// retire records a retirement on the disk of m. An operator may then remove the member before it has rejoined.
func (w *world) retire(m *member, cause string, reason error) {
	d := m.disk
	d.retired, d.instanceID = &storage.Retirement{Owner: d.meta.Owner, Reason: reason.Error()}, w.faults.Uint64()|1
	w.recordWrite(d)
	w.lost = cmp.Or(w.lost, "damage")
	w.cover.Hit("retired/" + cause)
	w.line(m.id, "retires", 0, 0, 0, cause)
	if w.healed {
		w.healAt = max(w.healAt, w.q.Now())
	} else if l := w.leader(); l != nil && l != m && w.faults.Chance(0.2) {
		w.proposeRemoval(l.process, m.id)
	}
}

// rejoin does what join.Starter does for a retired member, with the same decisions: it keeps asking the others to
// replace it. If they refuse because of too few voters, it continues, as if a service manager had started it again.
func (w *world) rejoin(m *member) {
	d := m.disk
	if d.rejoining {
		return
	}
	d.rejoining = true
	ended := new(true)
	var poll func()
	poll = func() {
		if m.disk != d || m.gone {
			return
		}
		w.q.After(w.faults.Between(10*ms, 200*ms), poll)
		o := engine.Pick(w.faults, w.members)
		if *ended && o.process != nil && o.process.paused <= w.q.Now() && w.connected(m, o) {
			ended = w.askToRejoin(m, o.process)
		}
	}
	poll()
}

// askToRejoin takes the next step of a retired member, according to the member table of p. The result is that of
// proposeChange.
func (w *world) askToRejoin(m *member, p *process) (ended *bool) {
	table := p.table()
	n := &join.Joiner{Cfg: w.config(m), InstanceID: m.disk.instanceID, Retired: m.disk.retired, Log: zap.NewNop()}
	if err := n.CheckRejoin(table); err != nil {
		if errors.Is(err, storage.ErrRefused) && table.IsRemoved(m.id) && table.IDByURL(m.url) == 0 {
			w.cover.Hit("retired/removed by an operator")
			m.gone = true
		}
		return new(true)
	}
	if c := n.NextChange(table); c != nil {
		return w.proposeChange(p, *c)
	}
	w.cover.Hit("retired/replaced")
	w.line(m.id, "is replaced", n.Cfg.ID, 0, 0, "")
	w.admit(m, n.Cfg.ID, table)
	return new(true)
}
