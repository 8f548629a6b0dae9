//go:build long

package storage

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/handshake"
	"pontoon/internal/testing/disktest"
	"pontoon/internal/testing/effort"
)

// promise is what a member must keep from the moment when the promise appears in the trace.
type promise struct {
	Entries  map[uint64]uint64  `json:"entries"` // acknowledged entries: index → term
	Commit   uint64             `json:"commit"`  // highest index that was acknowledged as committed
	Term     uint64             `json:"term"`
	Vote     uint64             `json:"vote"`
	Position handshake.Position `json:"position"`         // the latest one that StartLog has returned
	Member   uint64             `json:"member"`           // the lowest ID that may be loaded
	Retiring bool               `json:"retiring"`         // Load may return ErrRetired
	Salvage  uint64             `json:"salvage"`          // Salvage must return the log up to this entry
	Deleting bool               `json:"deleting"`         // the old files are either complete or gone
	Removed  string             `json:"removed"`          // "", "may" or "is"
	Hash     map[uint64]uint64  `json:"hash,omitempty"`   // of the data in each snapshot: index → hash
	Served   bool               `json:"served,omitempty"` // the data directory is complete
}

// crashLife is the member whose writes are recorded. It runs in a separate process.
type crashLife struct {
	t     *testing.T
	dir   string
	to    *os.File
	d     *Store
	p     promise
	state *kv.State
}

func (l *crashLife) must(errs ...error) {
	l.t.Helper()
	if err := errors.Join(errs...); err != nil {
		l.t.Fatal(err)
	}
}

func (l *crashLife) promise(change func(p *promise)) {
	l.t.Helper()
	if l.d.wal != nil {
		l.p.Position = l.d.StartLog().Position()
	}
	change(&l.p)
	b, err := json.Marshal(l.p)
	l.must(err, second(l.to.Write(append(b, '\n'))))
}

func (l *crashLife) open(create bool) *Loaded {
	l.t.Helper()
	var err error
	l.d, err = Open(l.dir, l.p.Member, flagname.Pontoon, quietLog)
	l.must(err)
	if create {
		l.must(l.d.Bootstrap(1, threeMembers(), kv.NewClusterState()))
	}
	r, err := l.d.Load()
	l.must(err)
	l.must(second(l.d.NextIncarnation(0)))
	l.state = r.State
	l.promise(func(p *promise) { p.Served = true })
	return r
}

func (l *crashLife) save(term, vote, commit uint64, ents ...*raftpb.Entry) {
	l.t.Helper()
	synced := len(ents) > 0 || term != l.p.Term || vote != l.p.Vote
	l.must(l.d.Save(hardState(term, vote, commit), ents))
	l.promise(func(p *promise) {
		for _, e := range ents {
			p.Entries[e.GetIndex()] = e.GetTerm()
		}
		p.Term = term
		p.Vote = vote
		if synced {
			p.Commit = commit
		}
	})
	for i := l.state.Applied() + 1; i <= commit; i++ {
		disktest.Apply(l.t, l.state, crashEntry(i, l.p.Entries[i]))
	}
}

func (l *crashLife) snapshot(term uint64) {
	l.t.Helper()
	h := SnapshotHeader{Index: l.state.Applied(), Term: term, Members: threeMembers()}
	l.promise(func(p *promise) { p.Hash[h.Index] = l.state.Hash() })
	l.must(second(l.d.WriteSnapshot(h, l.state)), l.d.SaveSnapshot(h.Raft().Metadata))
	l.must(l.d.Release(h.Index), l.d.Purge(h.Index))
}

// receive receives a snapshot for the second time: the process was killed after the file had been
// renamed, but before its name was on disk.
func (l *crashLife) receive(file []byte, index uint64) {
	l.t.Helper()
	f, err := os.CreateTemp(l.d.SnapshotDir(), "tmp")
	l.must(err, second(f.Write(file)), f.Sync(), f.Close(), os.Rename(f.Name(), l.d.SnapshotPath(index)), l.d.Close())
	l.open(false)
	l.must(l.d.ReceiveSnapshot(index, bytes.NewReader(file), func(SnapshotHeader) error { return nil }))
}

// cutShort ends the process after a new segment has been renamed, but before its name is on disk.
// The next start continues in that segment.
func (l *crashLife) cutShort() {
	l.t.Helper()
	next := max(l.state.Applied(), slices.Max(slices.Collect(maps.Keys(l.p.Entries)))) + 1
	at := len(disktest.Segments(l.t, l.dir))
	for i := next; len(disktest.Segments(l.t, l.dir)) == at; i++ {
		l.must(l.d.Save(hardState(l.p.Term, l.p.Vote, i-1), []*raftpb.Entry{crashEntry(i, l.p.Term)}))
		l.promise(func(p *promise) { p.Entries[i], p.Commit = p.Term, i-1 })
	}
	l.must(l.d.Close())
	name, before := disktest.Segments(l.t, l.dir)[at], filepath.Join(l.dir, "wal", "0.tmp")
	l.must(os.Rename(name, before), syncDir(filepath.Dir(name)), os.Rename(before, name))
	r := l.open(false)
	for _, e := range r.Entries {
		if e.GetIndex() > l.state.Applied() {
			disktest.Apply(l.t, l.state, e)
		}
	}
	for i := l.state.Applied() + 1; i < l.state.Applied()+4; i++ {
		l.must(l.d.Save(hardState(l.p.Term, l.p.Vote, i-1), []*raftpb.Entry{crashEntry(i, l.p.Term)}))
		l.promise(func(p *promise) { p.Entries[i], p.Commit = p.Term, i-1 })
	}
}

// retire replaces the member with a successor, and returns the table after that.
func (l *crashLife) retire(table *membership.Table) *membership.Table {
	l.t.Helper()
	next, id := withSuccessor(l.t, table, l.p.Member), table.NextID()
	l.promise(func(p *promise) { p.Retiring = true })
	l.d.mustRetire(l.t)
	l.promise(func(p *promise) {
		*p = promise{Member: id, Retiring: true, Salvage: p.Salvage, Entries: map[uint64]uint64{}, Hash: p.Hash, Served: true}
	})
	l.must(l.d.Succeed(id, next))
	l.promise(func(p *promise) { p.Retiring = false })
	l.must(l.d.Close())
	l.open(false)
	return next
}

// TestCrashLife is not a test of its own: TestCrashImages runs it under strace.
func TestCrashLife(t *testing.T) {
	dir := os.Getenv("PONTOON_CRASH_LIFE")
	if dir == "" {
		effort.Elsewhere(t, "as a child process of TestCrashImages")
	}
	disktest.SmallSegments(t, 8<<10)
	to, err := os.Create(os.Getenv("PONTOON_CRASH_PROMISES"))
	first := promise{Member: 1, Entries: map[uint64]uint64{}, Hash: map[uint64]uint64{1: kv.NewClusterState().Hash()}}
	l := &crashLife{t: t, dir: dir, to: to, p: first}
	l.must(err)
	l.open(true)
	l.promise(func(p *promise) { p.Term = 1 })
	l.save(1, 1, 1)
	for i := uint64(2); i <= 30; i++ {
		l.save(1, 1, i-1, crashEntry(i, 1))
		if i%3 == 0 {
			l.save(1, 1, i) // not synced
		}
		if i%9 == 0 {
			l.snapshot(1)
		}
	}
	// A later leader replaces uncommitted entries.
	l.save(1, 1, 30, crashEntry(31, 1), crashEntry(32, 1), crashEntry(33, 1))
	l.save(3, 2, 30)
	l.promise(func(p *promise) { maps.DeleteFunc(p.Entries, func(i, _ uint64) bool { return i > 30 }) })
	l.save(3, 2, 30, crashEntry(31, 3), crashEntry(32, 3))
	l.must(l.d.Close())
	l.open(false)
	for i := l.state.Applied() + 1; i <= 30; i++ {
		disktest.Apply(t, l.state, crashEntry(i, 1))
	}
	for i := uint64(33); i <= 45; i++ {
		l.save(3, 2, i-1, crashEntry(i, 3))
	}
	l.snapshot(3)
	// A later leader may even replace an entry with one of an earlier term.
	l.save(5, 2, 44, crashEntry(46, 5), crashEntry(47, 5))
	l.save(7, 3, 44)
	l.promise(func(p *promise) { maps.DeleteFunc(p.Entries, func(i, _ uint64) bool { return i > 45 }) })
	l.save(7, 3, 44, crashEntry(46, 4))
	l.save(7, 3, 44, crashEntry(47, 7))
	// A leader sends a snapshot that is newer than this log, but has a lower term than the last entry.
	ahead := l.state.Clone()
	for i := ahead.Applied() + 1; i <= 60; i++ {
		disktest.Apply(t, ahead, crashEntry(i, 6))
	}
	h := SnapshotHeader{Index: 60, Term: 6, Members: threeMembers()}
	l.promise(func(p *promise) {
		p.Hash[60] = ahead.Hash()
		maps.DeleteFunc(p.Entries, func(i, _ uint64) bool { return i > 44 }) // never committed
	})
	head, err := json.Marshal(h)
	l.must(err)
	var file bytes.Buffer
	l.must(kv.WriteSnapshot(&file, head, ahead))
	l.must(l.d.ReceiveSnapshot(60, bytes.NewReader(file.Bytes()), func(SnapshotHeader) error { return nil }))
	l.must(l.d.Install(h.Raft().Metadata, hardState(8, 0, 60), nil))
	l.state = ahead.Clone()
	l.promise(func(p *promise) { p.Term, p.Vote, p.Commit = 8, 0, 60 })
	for i := uint64(61); i <= 80; i++ {
		l.save(8, 3, i-1, crashEntry(i, 8))
		if i%9 == 0 {
			l.snapshot(8)
		}
	}
	l.cutShort()
	// The member retires, and so does its successor before it has caught up.
	l.promise(func(p *promise) { p.Salvage = slices.Max(slices.Collect(maps.Keys(p.Entries))) })
	l.retire(l.retire(threeMembers()))
	l.promise(func(p *promise) { p.Salvage = 0 }) // Salvage prefers the member's own snapshot
	l.receive(file.Bytes(), 60)
	l.must(l.d.Install(h.Raft().Metadata, hardState(12, 0, 60), nil))
	l.state = ahead
	l.promise(func(p *promise) { p.Term, p.Commit = 12, 60 })
	l.save(12, 0, 60, crashEntry(61, 12))
	l.promise(func(p *promise) { p.Deleting = true })
	l.must(l.d.DeleteOldFiles())
	l.save(12, 0, 61, crashEntry(62, 12))
	l.promise(func(p *promise) { p.Removed = "may" })
	l.must(l.d.MarkRemoved("member 1 was removed"))
	l.promise(func(p *promise) { p.Removed = "is" })
	l.must(l.d.Close())
}

// broken describes how an image breaks the promise, or returns "" if it does not.
func (p *promise) broken(t *testing.T, dir string) (broken string) {
	defer func() {
		if e := recover(); e != nil {
			broken = fmt.Sprint("panic: ", e)
		}
	}()
	mark, markErr := os.ReadFile(filepath.Join(dir, "synced"))
	id := cmp.Or(ReadOwner(dir).MemberID, 1)
	d, err := Open(dir, id, flagname.Pontoon, quietLog)
	if p.Removed != "" && errors.Is(err, ErrRefused) && strings.Contains(err.Error(), "was removed") {
		return ""
	}
	if err != nil || p.Removed == "is" {
		return fmt.Sprint("Open: ", err)
	}
	defer d.Close()
	if !d.Exists() {
		if p.Served {
			return "the directory contains no member"
		}
		return ""
	}
	if left, _ := os.ReadDir(d.oldDir()); p.Deleting && present(d.oldDir()) && len(left) != 4 {
		return fmt.Sprintf("Succeed would prefer the incomplete old files %v to newer ones", left)
	}
	if p.Salvage > 0 {
		if r, err := d.Salvage(); err != nil || r.Last() != p.Salvage || r.Meta.MemberID != 1 {
			return fmt.Sprintf("Salvage does not return the log of member 1 up to entry %d: %v", p.Salvage, err)
		}
	}
	r, err := d.Load()
	switch {
	case errors.Is(err, ErrRetired) && p.Retiring:
		return finishRetirement(t, d, p.Salvage)
	case err != nil:
		return err.Error()
	case id < p.Member:
		return fmt.Sprintf("member %d has retired, but is loaded again", id)
	case !d.StartLog().Contains(p.Position):
		return fmt.Sprintf("the history %v lacks %v", d.StartLog(), p.Position)
	}
	if incarnation, err := d.NextIncarnation(0); err != nil || incarnation <= p.Position.Incarnation {
		return fmt.Sprintf("incarnation %d after %v, %v", incarnation, p.Position, err)
	}
	if m, _, err := decodeSyncMark(mark); p.Term > 0 && (err != nil || m.term < p.Term) {
		return fmt.Sprintf("\"synced\" has term %d, %v, after promises in term %d", m.term, cmp.Or(markErr, err), p.Term)
	}
	return p.brokenBy(r)
}

// finishRetirement describes what is wrong if a retired member is replaced after the crash, or returns "".
func finishRetirement(t *testing.T, d *Store, last uint64) string {
	if err := d.Succeed(4, withSuccessor(t, threeMembers(), 1)); err != nil {
		return err.Error()
	}
	if r, err := d.Load(); err != nil || r.Last() != 0 || r.Hard.GetTerm() != 0 {
		return fmt.Sprintf("the successor starts with %+v, %v", r, err)
	}
	if r, err := d.Salvage(); err != nil || r.Last() != last {
		return fmt.Sprintf("the successor has lost the old log up to entry %d: %v", last, err)
	}
	return ""
}

// brokenBy describes how the loaded data breaks the promise, or returns "".
func (p *promise) brokenBy(r *Loaded) string {
	hs := r.Hard
	voteChanged := hs.GetTerm() == p.Term && p.Vote != 0 && hs.GetVote() != p.Vote
	if hs.GetTerm() < p.Term || voteChanged {
		return fmt.Sprintf("the hard state is %v, but term %d and vote %d were promised", hs, p.Term, p.Vote)
	}
	if r.Snap.Index > 0 && p.Hash[r.Snap.Index] != 0 && r.State.Hash() != p.Hash[r.Snap.Index] {
		return fmt.Sprintf("the snapshot at %d contains wrong data", r.Snap.Index)
	}
	found := map[uint64]*raftpb.Entry{}
	for _, e := range r.Entries {
		found[e.GetIndex()] = e
		if !proto.Equal(e, crashEntry(e.GetIndex(), e.GetTerm())) {
			return fmt.Sprintf("entry %d has wrong data", e.GetIndex())
		}
	}
	for i, term := range p.Entries {
		if i > r.Snap.Index && found[i].GetTerm() != term {
			return fmt.Sprintf("entry %d of term %d is missing", i, term)
		}
	}
	if last := r.Snap.Index + uint64(len(r.Entries)); last < p.Commit {
		return fmt.Sprintf("the log ends at entry %d, but entry %d was committed", last, p.Commit)
	}
	return ""
}

// TestCrashImages tests what a power loss may leave of a data directory, while a member performs every
// operation on the disk. A member must be able to start from each image, and must keep everything that
// it had promised.
func TestCrashImages(t *testing.T) {
	disktest.SmallSegments(t, 8<<10)
	decode := func(b []byte) (p promise) {
		if err := json.Unmarshal(b, &p); b != nil && err != nil {
			t.Fatal(err)
		}
		return p
	}
	last, steps := disktest.CrashImages(t, "TestCrashLife", false, func(dir string, b []byte) string {
		p := decode(b)
		return p.broken(t, dir)
	})
	if steps < 300 || decode(last).Removed != "is" {
		t.Errorf("the trace contains only %d calls, or ends too early: %s", steps, last)
	}
}
