package cluster

import (
	"sync"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
)

// Write is a kind of write to the log.
type Write string

// The kinds of writes.
const (
	SaveEntries  Write = "save entries"
	SaveState    Write = "save the state" // the term, the vote or the commit index, without entries
	SaveSnapshot Write = "record a snapshot"
	Install      Write = "install a snapshot"
	Release      Write = "release the log"
)

// Disk lets a test observe, delay or prevent the writes to a member's log.
type Disk struct {
	*storage.Store
	// Write runs instead of each write. It may call write, or not, and returns the result.
	Write func(w Write, write func() error) error
}

// Save calls Write.
func (d *Disk) Save(hs *raftpb.HardState, ents []*raftpb.Entry) error {
	w := SaveState
	if len(ents) > 0 {
		w = SaveEntries
	}
	return d.Write(w, func() error { return d.Store.Save(hs, ents) })
}

// SaveSnapshot calls Write.
func (d *Disk) SaveSnapshot(m *raftpb.SnapshotMetadata) error {
	return d.Write(SaveSnapshot, func() error { return d.Store.SaveSnapshot(m) })
}

// Install calls Write.
func (d *Disk) Install(m *raftpb.SnapshotMetadata, hs *raftpb.HardState, ents []*raftpb.Entry) error {
	return d.Write(Install, func() error { return d.Store.Install(m, hs, ents) })
}

// Release calls Write.
func (d *Disk) Release(index uint64) error {
	return d.Write(Release, func() error { return d.Store.Release(index) })
}

// Recorder remembers what a member has saved. It fails the test if the member does anything too early: if it sends a
// promise that is not on its disk, records a snapshot that is not complete, or releases log that it still needs.
type Recorder struct {
	*storage.Store
	t  testing.TB
	id uint64
	mu struct {
		sync.Mutex
		hard      *raftpb.HardState // after the last completed write
		last      uint64            // last entry on disk
		snapshots map[uint64]bool   // recorded in the log
		counts    Counts
	}
}

// Counts shows whether a test has exercised what a Recorder checks.
type Counts struct{ Installs, Releases, Promises int }

// NewRecorder returns a recorder for a member that has loaded r from its disk.
func NewRecorder(t testing.TB, id uint64, d *storage.Store, r *storage.Loaded) *Recorder {
	t.Helper()
	files, err := d.Snapshots()
	if err != nil {
		t.Fatal(err)
	}
	rec := &Recorder{Store: d, t: t, id: id}
	rec.mu.hard = r.Hard
	rec.mu.last = r.Snap.Index + uint64(len(r.Entries))
	rec.mu.snapshots = map[uint64]bool{}
	for _, i := range files {
		rec.mu.snapshots[i] = true
	}
	return rec
}

// Counts returns the numbers of checks so far.
func (r *Recorder) Counts() Counts {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.counts
}

// Save records the new state.
func (r *Recorder) Save(hs *raftpb.HardState, ents []*raftpb.Entry) error {
	if err := r.Store.Save(hs, ents); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if hs.GetTerm() > 0 {
		r.mu.hard = hs
	}
	if len(ents) > 0 {
		r.mu.last = ents[len(ents)-1].GetIndex()
	}
	return nil
}

// checkFile checks that the snapshot file for m is complete.
func (r *Recorder) checkFile(w Write, m *raftpb.SnapshotMetadata) {
	h, err := r.VerifySnapshot(m.GetIndex())
	if err != nil || h.Term != m.GetTerm() || !membership.SameConfState(membership.ConfState(h.Members), m.GetConfState()) {
		r.t.Errorf("member %d: %s %v, but its file has %+v, %v", r.id, w, m, h, err)
	}
}

// SaveSnapshot checks the file of the snapshot.
func (r *Recorder) SaveSnapshot(m *raftpb.SnapshotMetadata) error {
	r.checkFile(SaveSnapshot, m)
	if err := r.Store.SaveSnapshot(m); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.snapshots[m.GetIndex()] = true
	return nil
}

// Install checks the file of the snapshot, and that the hard state commits it.
func (r *Recorder) Install(m *raftpb.SnapshotMetadata, hs *raftpb.HardState, ents []*raftpb.Entry) error {
	r.checkFile(Install, m)
	index := m.GetIndex()
	if hs.GetCommit() < index {
		r.t.Errorf("member %d: snapshot %d is installed with commit index %d", r.id, index, hs.GetCommit())
	}
	if err := r.Store.Install(m, hs, ents); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.hard = hs
	r.mu.last = index + uint64(len(ents))
	r.mu.snapshots[index] = true
	r.mu.counts.Installs++
	return nil
}

// Release checks that the log on disk has recorded and committed the snapshot.
func (r *Recorder) Release(index uint64) error {
	r.mu.Lock()
	r.mu.counts.Releases++
	if !r.mu.snapshots[index] || r.mu.hard.GetCommit() < index {
		r.t.Errorf("member %d releases the log before %d, but cannot start from that snapshot", r.id, index)
	}
	r.mu.Unlock()
	return r.Store.Release(index)
}

// CheckMessage checks a message that this member sends. Call it before the message leaves the member.
func (r *Recorder) CheckMessage(m *raftpb.Message) {
	r.mu.Lock()
	defer r.mu.Unlock()
	saved := r.mu.hard
	term := m.GetTerm()
	promise := !m.GetReject()
	var early bool
	switch m.GetType() {
	case raftpb.MsgAppResp:
		entrySaved := m.GetIndex() <= r.mu.last
		early = term > saved.GetTerm() || (promise && !entrySaved)
	case raftpb.MsgVoteResp:
		voteSaved := term == saved.GetTerm() && m.GetTo() == saved.GetVote()
		early = term > saved.GetTerm() || (promise && !voteSaved)
	case raftpb.MsgPreVoteResp: // granting one promises nothing
		early = !promise && term > saved.GetTerm()
	default:
		return
	}
	r.mu.counts.Promises++
	if early {
		r.t.Errorf("member %d sends %v, but its disk has %v and entries up to %d", r.id, m, saved, r.mu.last)
	}
}
