package simulation

import (
	"time"

	"pontoon/internal/replication/storage"
)

// startWrite does what raftNode.writeWAL does, for one write. The raft loop keeps running while the disk is working,
// and again between the sync and its report. A crash may therefore lose a write, or only its report.
func (w *world) startWrite(p *process) {
	if p.writing != nil || len(p.node.Writes()) == 0 {
		return
	}
	write := <-p.node.Writes()
	took := w.syncTime(p.member, write)
	p.writing, p.syncedAt = write, w.q.Now()+took
	if write.Install != nil && len(write.Entries) > 0 {
		w.cover.Hit("disk/install and more entries")
	}
	w.q.After(took, func() {
		w.run(p, func() error {
			report := p.node.Write(write)
			p.writing = nil
			write.Took = took
			p.unreported = true
			round := func() error { p.unreported = false; report(); return p.node.Round() }
			if p.diskEnded() || w.faults.Chance(0.7) {
				return round()
			}
			w.q.After(w.faults.Between(0, min(took, w.prof.syncMax)), func() { w.run(p, round) })
			return nil
		})
	})
}

// syncTime returns how long a write of a member takes.
func (w *world) syncTime(m *member, write *storage.Write) time.Duration {
	took := w.faults.Between(w.prof.syncMin, w.prof.syncMax) + m.extraSync
	saved, hard := w.invariants.synced(m), write.HardState
	if hard.GetTerm() != saved.term || hard.GetVote() != saved.vote {
		took += m.extraSync // package storage syncs a vote twice
	}
	took += max(0, w.stalledUntil-w.q.Now())
	if m.host%3 == 2 {
		took += w.faults.Between(w.prof.slowDisk/2, w.prof.slowDisk)
	}
	if m.disk.stall {
		m.disk.stall = false
		took += w.faults.Between(300*ms, 4000*ms)
		w.mark("disk stalls", m)
	}
	return took
}

// finishWrites performs the remaining writes of a process that has shut down. Their errors are ignored: the process
// ends anyway.
func (w *world) finishWrites(p *process) {
	p.stopping = true
	var writes []*storage.Write
	if p.writing != nil {
		writes = append(writes, p.writing)
	}
	for write := range p.node.Writes() {
		writes = append(writes, write)
	}
	for _, write := range writes {
		p.node.Write(write)
	}
	p.member.disk.crash(w.faults, false)
}
