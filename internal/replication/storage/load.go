package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/codec"
	"pontoon/internal/data/kv"
)

// Loaded is what Load has read from disk.
type Loaded struct {
	Format  int // see Store.Format
	Meta    Metadata
	Hard    *raftpb.HardState
	Entries []*raftpb.Entry // the log after Snap
	Snap    SnapshotHeader  // Index is 0 if a joined member has not received its first snapshot yet
	State   *kv.State       // the data in Snap
}

// Table returns the member table after all entries that are known to be committed. It is only for
// decisions at start, because raft applies the same changes again.
func (l *Loaded) Table() *membership.Table { return l.TableAt(l.Hard.GetCommit()) }

// TableAt returns the member table after the entries up to index last, whether committed or not.
func (l *Loaded) TableAt(last uint64) *membership.Table {
	for _, change := range slices.Backward(l.Changes()) {
		if change.Index <= last {
			return change.Table
		}
	}
	return l.Snap.Members
}

// Changes returns the valid membership changes in the log, whether committed or not.
func (l *Loaded) Changes() (changes []membership.Applied) {
	table := l.Snap.Members
	for _, e := range l.Entries {
		if e.GetType() != raftpb.EntryConfChangeV2 {
			continue
		}
		var cc raftpb.ConfChangeV2
		if proto.Unmarshal(e.GetData(), &cc) != nil {
			continue // apply ignores it, too
		}
		change, err := membership.DecodeChange(&cc)
		if err != nil {
			continue
		}
		if next, err := table.Apply(change); err == nil {
			table = next
			changes = append(changes, membership.Applied{Index: e.GetIndex(), Change: change, Table: table})
		}
	}
	return changes
}

// SeenIncarnation returns the latest incarnation of this member that its data and log contain. The next incarnation
// must be higher, or the state machine would skip the member's new proposals as duplicates.
func (l *Loaded) SeenIncarnation() uint64 {
	seen := l.State.LatestBatch(l.Meta.MemberID).Incarnation
	for _, e := range l.Entries {
		if e.GetType() == raftpb.EntryNormal {
			seen = max(seen, kv.BatchIncarnation(e.GetData(), l.Meta.MemberID))
		}
	}
	return seen
}

// LastTerm returns the term of the last entry, or of the snapshot if no entry follows it.
func (l *Loaded) LastTerm() uint64 {
	if n := len(l.Entries); n > 0 {
		return l.Entries[n-1].GetTerm()
	}
	return l.Snap.Term
}

// Load reads the member's snapshot and the entries after it. It removes an incomplete last write, all other snapshots
// and the log before the snapshot, and opens the log for appending. If data is missing or corrupted, the error wraps
// ErrDamaged. If the member has retired, the error wraps ErrRetired. If any read has failed, the error wraps neither.
func (s *Store) Load() (*Loaded, error) {
	if err := s.loadSmallFiles(); err != nil {
		return nil, err
	}
	// The member will acknowledge what it reads here, so that must be on disk, and not only in the page cache.
	if err := s.flushLog(); err != nil {
		return nil, fmt.Errorf("%w: sync log: %w; %w", ErrDisk, err, s.advisor.environmentHint(err))
	}

	loaded, content, err := s.readOldest()
	if err != nil {
		return nil, err
	}
	s.removeLeftovers(loaded.Snap.Index) // first, because opening the log needs space

	if err := content.clearTornTail(); err != nil {
		return nil, fmt.Errorf("%w: open log: %w; %w", ErrDisk, err, s.advisor.environmentHint(err))
	}
	if content.incomplete {
		s.log.Warn("removed an incomplete write from the end of the log, left by a crash", zap.String("dir", s.LogDir()))
	}

	last := &walpb.Snapshot{Index: new(loaded.Last()), Term: new(loaded.LastTerm())}
	if err := s.openLog(last, content); err != nil {
		return nil, s.advisor.damaged("the log in %s cannot be opened after entry %d: %w",
			s.LogDir(), loaded.Last(), err)
	}
	s.meta = content.meta
	loaded.Format = s.format
	return loaded, s.openMark(syncMark{writes: content.writes, term: content.hard.GetTerm()})
}

func (s *Store) loadSmallFiles() error {
	retired, err := exists(s.retiredPath())
	if err != nil {
		return s.advisor.unreadable(err)
	}
	if retired {
		return Refuse(ErrRetired)
	}

	if _, err := readFormat(s.Dir); err != nil {
		return s.advisor.damaged("%s is damaged: %w", filepath.Join(s.Dir, formatFile), err)
	}
	if err := readJSON(s.startsPath(), &s.starts); err != nil {
		return s.advisor.damaged("%s is damaged: %w", s.startsPath(), err)
	}
	s.mark, _, err = s.readMark()
	if err != nil {
		return s.advisor.damaged("%s is damaged: %w", s.markPath(), err)
	}
	return nil
}

// removeLeftovers deletes the files that a start from the snapshot at index does not need. A failure costs only space.
func (s *Store) removeLeftovers(index uint64) {
	err := s.removeSnapshots(func(file uint64) bool { return file != index })
	if err := errors.Join(err, s.purgeLog(index)); err != nil {
		s.log.Warn("could not delete unused snapshots and log", zap.Error(err))
	}
}

// readOldest reads the oldest usable snapshot, and the log after it. It changes no file.
//
// There is more than one file only if the member stopped while it was replacing its snapshot. The newer file may then
// contain data that a bug or a memory error has corrupted, because Purge deletes the older one only after the members
// have compared their checksums. Starting from the older file and applying the log again repairs such a member.
func (s *Store) readOldest() (*Loaded, *logContent, error) {
	files, err := s.Snapshots()
	if err != nil {
		return nil, nil, s.advisor.damaged("%s is damaged: %w", s.SnapshotDir(), err)
	}

	var damage error
	for _, index := range files {
		loaded, content, err := s.readFrom(index)
		if errors.Is(err, ErrDamaged) {
			damage = err
		} else if !errors.Is(err, errUnrecorded) {
			return loaded, content, err
		}
	}
	if damage != nil {
		return nil, nil, damage
	}

	// Only a member that has never had a snapshot can start without one.
	loaded, content, err := s.readLogAfter(0)
	if err != nil {
		return nil, nil, err
	}
	if content.newestSnapshot() > 0 {
		return nil, nil, s.advisor.damaged("no usable snapshot in %s: %w", s.SnapshotDir(), fs.ErrNotExist)
	}
	return loaded, content, loaded.Check(s.LogDir())
}

var errUnrecorded = errors.New("the log has not recorded and committed the snapshot")

// readFrom reads the snapshot at index, and the log after it. The error is errUnrecorded, or one of the errors that
// Load returns.
//
// A snapshot counts only if the log has a record of it, and a commit index that reaches it. A file without these is not
// damage: a crash can occur between writing or receiving a file and recording it. But the member cannot start from such
// a file, because the log may not continue it.
func (s *Store) readFrom(index uint64) (*Loaded, *logContent, error) {
	loaded, content, err := s.readLogAfter(index)
	at := content.record(index)
	committed := at >= 0 && index > 0 && index <= content.hard.GetCommit()
	if !committed && !isEnvironmentError(err) {
		// err proves nothing: without entries, the writes in the newest segment cannot be counted.
		return nil, nil, errUnrecorded
	}
	if err != nil {
		return nil, nil, err
	}

	loaded.Snap, loaded.State, err = s.readRecordedSnapshot(content.snapshots[at])
	if errors.Is(err, codec.ErrUnknownVersion) {
		return nil, nil, Refuse(err)
	}
	if err != nil {
		return nil, nil, s.advisor.damaged("no usable snapshot in %s: %w", s.SnapshotDir(), err)
	}
	return loaded, content, loaded.Check(s.LogDir())
}

// readRecordedSnapshot reads the snapshot that a record of the log refers to.
func (s *Store) readRecordedSnapshot(record *walpb.Snapshot) (SnapshotHeader, *kv.State, error) {
	if state := s.firstData; state != nil { // a new directory has no other snapshot
		s.firstData = nil
		header, err := s.SnapshotHeader(record.GetIndex())
		return header, state, err
	}

	header, state, err := s.ReadSnapshot(record.GetIndex())
	if err == nil && header.Term != record.GetTerm() {
		err = fmt.Errorf("%s has term %d, but the log records term %d",
			s.SnapshotPath(record.GetIndex()), header.Term, record.GetTerm())
	}
	return header, state, err
}

// readLogAfter returns the hard state, and the entries after the snapshot at index. The logContent is never nil.
func (s *Store) readLogAfter(index uint64) (*Loaded, *logContent, error) {
	var ents []*raftpb.Entry
	content, err := scanLog(s.LogDir(), index, func(e *raftpb.Entry) {
		for len(ents) > 0 && ents[len(ents)-1].GetIndex() >= e.GetIndex() { // e replaces them
			ents = ents[:len(ents)-1]
		}
		if e.GetIndex() > index {
			ents = append(ents, e)
		}
	})
	if err == nil {
		err = s.mark.check(content)
	}

	if err != nil {
		err = s.advisor.damaged("the log in %s is damaged: %w", s.LogDir(), err)
	} else if content.meta.MemberID != s.id {
		err = Refusef("%s belongs to member %d, but %s is %d; fix --data-dir or %[3]s",
			s.Dir, content.meta.MemberID, s.advisor.names.Flag("id"), s.id)
	}
	return &Loaded{Meta: content.meta, Hard: content.hard, Entries: ents, State: kv.NewState()}, content, err
}

// record returns the position in c.snapshots of the record of the snapshot at index, or -1 if there is none.
func (c *logContent) record(index uint64) int {
	return slices.IndexFunc(c.snapshots, func(s *walpb.Snapshot) bool { return s.GetIndex() == index })
}

// newestSnapshot returns the highest index of a committed snapshot record, or 0 if there is none.
func (c *logContent) newestSnapshot() (index uint64) {
	for _, s := range c.snapshots {
		if s.GetIndex() <= c.hard.GetCommit() {
			index = max(index, s.GetIndex())
		}
	}
	return index
}

// Check returns an error if the log would make raft panic. dir is the log's directory, for the
// error message.
func (l *Loaded) Check(dir string) error {
	last := l.Snap.Index
	term := l.Snap.Term
	for _, e := range l.Entries {
		switch {
		case e.GetIndex() != last+1:
			return AsDamage(fmt.Errorf("entry %d is missing from the log in %s", last+1, dir))
		case e.GetTerm() < term || e.GetTerm() > l.Hard.GetTerm():
			return AsDamage(fmt.Errorf("the log in %s has entry %d with term %d after an entry with term %d; "+
				"its current term is %d",
				dir, e.GetIndex(), e.GetTerm(), term, l.Hard.GetTerm()))
		}
		last = e.GetIndex()
		term = e.GetTerm()
	}

	if commit := l.Hard.GetCommit(); commit > last || commit < l.Snap.Index {
		return AsDamage(fmt.Errorf("the log in %s ends at entry %d, but entry %d was committed", dir, last, commit))
	}
	if l.Snap.Index == 0 && !l.Meta.Joined {
		return AsDamage(fmt.Errorf("the log in %s has no snapshot to start from", dir))
	}
	return nil
}
