package simulation

import (
	"encoding/json"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/storage"
)

// These functions compare the members with each other, whenever one of them has done a step.

// checkLeader checks that each term has only one leader.
func (w *world) checkLeader(p *process) {
	now := p.status().SoftState
	if now.State != raft.StateLeader {
		return
	}
	switch other, ok := w.leaders[now.Term]; {
	case !ok:
		w.leaders[now.Term] = p.member.id
		w.line(p.member.id, "leads", now.Term, 0, 0, "")
		w.q.After(0, func() { w.history.readEarly(p) })
	case other != p.member.id:
		w.failf("members %d and %d both lead term %d", other, p.member.id, now.Term)
	}
}

// checkEntry checks that all members apply the same entries, in order.
func (w *world) checkEntry(p *process, e *raftpb.Entry, applied uint64) {
	if e.GetIndex() != applied+1 {
		w.failf("member %d applies entry %d after entry %d", p.member.id, e.GetIndex(), applied)
	}
	is := [2]uint64{e.GetTerm(), checksum(e.GetData())}
	switch was, ok := w.entries[e.GetIndex()]; {
	case !ok:
		w.entries[e.GetIndex()] = is
	case was != is:
		w.failf("member %d applied entry %d of term %d; another member applied one of term %d",
			p.member.id, e.GetIndex(), is[0], was[0])
	}
}

func tableText(m *membership.Table) string {
	b, err := json.Marshal(m)
	must(err)
	return string(b)
}

// checkChanges checks that membership changes have the same result on all members.
func (w *world) checkChanges(p *process, c *fsm.Commit) {
	for _, conf := range c.Changes {
		if saved := w.invariants.synced(p.member).commit; saved < conf.Index {
			w.failf("member %d applies the change at entry %d; its disk has commit index %d", p.member.id, conf.Index, saved)
		}
		is := tableText(conf.Table)
		if was, ok := w.tables[conf.Index]; ok && was != is {
			w.failf("member %d has the table %s after entry %d, another one %s", p.member.id, is, conf.Index, was)
		}
		w.tables[conf.Index] = is
		if conf.Index > w.newest.Index {
			w.noteRemoval(w.newest.Table, conf)
			w.newest = conf
			w.checkDismissed(conf)
		}
	}
}

// checkTable checks that a snapshot has the member table of its last entry.
func (w *world) checkTable(p *process, h *storage.SnapshotHeader) {
	newest := uint64(0)
	for index := range w.tables {
		if index <= h.Index {
			newest = max(newest, index)
		}
	}
	if is := tableText(h.Members); newest > 0 && is != w.tables[newest] {
		w.failf("member %d loaded snapshot %d with the member table %s; after entry %d it was %s",
			p.member.id, h.Index, is, newest, w.tables[newest])
	}
}

// checkHash checks that members that have applied the same entries have the same data and members.
func (w *world) checkHash(p *process) {
	st := p.machine.Data.State
	at := st.Applied()
	is := st.Hash()
	switch was, ok := w.hashes[at]; {
	case !ok:
		w.hashes[at] = is
	case was != is:
		w.failf("after entry %d, the data of member %d differs from that of other members", at, p.member.id)
	}
	for _, id := range p.appliedTable.Removed {
		if was, ok := w.removed[id]; !ok || at < was {
			w.removed[id] = at
		}
	}
	for _, m := range p.appliedTable.Members {
		if was, ok := w.removed[m.ID]; ok && at >= was {
			w.failf("entry %d removed member %d; in the table of member %d it still exists after entry %d",
				was, m.ID, p.member.id, at)
		}
	}
}
