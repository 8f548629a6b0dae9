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
	"pontoon/internal/data/kv"
)

// Loaded is what Load has read from disk.
type Loaded struct {
	Meta    Metadata
	Hard    *raftpb.HardState
	Entries []*raftpb.Entry // the log after Snap
	Snap    SnapshotHeader  // Index is 0 if a joined member has not received its first snapshot yet
	State   *kv.State       // the data in Snap
}

// Table returns the member table after all entries that are known to be committed. It is only for
// decisions at start, because raft applies the same changes again.
func (r *Loaded) Table() *membership.Table { return r.TableAt(r.Hard.GetCommit()) }

// TableAt returns the member table after the entries up to index last, whether committed or not.
func (r *Loaded) TableAt(last uint64) *membership.Table {
	table := r.Snap.Members
	for _, e := range r.Entries {
		if e.GetIndex() > last || e.GetType() != raftpb.EntryConfChangeV2 {
			continue
		}
		var cc raftpb.ConfChangeV2
		if proto.Unmarshal(e.GetData(), &cc) != nil {
			continue // apply ignores it, too
		}
		if c, err := membership.DecodeChange(&cc); err == nil {
			if next, err := table.Apply(c); err == nil {
				table = next
			}
		}
	}
	return table
}

// SeenIncarnation returns the latest incarnation of this member that its data and log contain.
func (r *Loaded) SeenIncarnation() uint64 {
	seen := r.State.LatestBatch(r.Meta.MemberID).Incarnation
	for _, e := range r.Entries {
		if e.GetType() == raftpb.EntryNormal {
			seen = max(seen, kv.BatchIncarnation(e.GetData(), r.Meta.MemberID))
		}
	}
	return seen
}

// LastTerm returns the term of the last entry, or of the snapshot if no entry follows it.
func (r *Loaded) LastTerm() uint64 {
	if n := len(r.Entries); n > 0 {
		return r.Entries[n-1].GetTerm()
	}
	return r.Snap.Term
}

// Load reads the newest intact snapshot that is recorded in the log, and the entries after it. It
// removes an incomplete last write, and opens the log for appending. If data is missing or
// corrupted, the error wraps ErrDamaged. If the member has retired, the error wraps ErrRetired.
// If any read has failed, the error wraps neither.
func (d *Store) Load() (*Loaded, error) {
	var unusable []error
	r, err := d.load(&unusable)
	// With a snapshot that could not be read, the member might not need the files that are damaged.
	if cause := errors.Join(unusable...); errors.Is(err, ErrDamaged) && isEnvironmentError(cause) {
		return nil, unreadable(cause)
	}
	return r, err
}

// load does the work of Load. It adds the error of each snapshot that it skips to unusable.
func (d *Store) load(unusable *[]error) (*Loaded, error) {
	if err := d.loadSmallFiles(); err != nil {
		return nil, err
	}
	if err := d.flushLog(); err != nil {
		return nil, fmt.Errorf("%w: sync log: %w; %s", ErrDisk, err, unreadableHint)
	}

	r, c, err := d.readNewest(unusable)
	if err != nil {
		return nil, err
	}
	if err := r.Check(d.LogDir()); err != nil {
		return nil, err
	}
	if c.newestSnapshot() > r.Snap.Index {
		d.log.Error("the newest snapshot is missing or unusable; using an older one", zap.Uint64("index", r.Snap.Index))
	}

	if err := c.clearTornTail(); err != nil {
		return nil, fmt.Errorf("%w: open log: %w; %s", ErrDisk, err, unreadableHint)
	}
	if c.incomplete {
		d.log.Warn("removed an incomplete write from the end of the log, left by a crash", zap.String("dir", d.LogDir()))
	}

	if err := d.openLog(&walpb.Snapshot{Index: new(r.Last()), Term: new(r.LastTerm())}, c); err != nil {
		return nil, damaged("the log in %s cannot be opened after entry %d: %w", d.LogDir(), r.Last(), err)
	}
	d.meta = c.meta
	return r, d.openMark(syncMark{c.writes, c.hard.GetTerm()})
}

func (d *Store) loadSmallFiles() error {
	retired, err := exists(d.retiredPath())
	if err != nil {
		return unreadable(err)
	}
	if retired {
		return fmt.Errorf("%w: %w", ErrRefused, ErrRetired)
	}
	if _, err := readFormat(d.Dir); err != nil {
		return damaged("%s is damaged: %w", filepath.Join(d.Dir, formatFile), err)
	}
	if err := readJSON(d.startsPath(), &d.starts); err != nil {
		return damaged("%s is damaged: %w", d.startsPath(), err)
	}
	if d.mark, _, err = d.readMark(); err != nil {
		return damaged("%s is damaged: %w", d.markPath(), err)
	}
	return nil
}

// readNewest reads the newest intact snapshot that is recorded in the log, and the log after it. It changes no file.
// Segments that only older snapshots need are read only if the newer ones turn out to be unusable.
func (d *Store) readNewest(unusable *[]error) (*Loaded, *logContent, error) {
	files, err := d.Snapshots()
	if err != nil {
		return nil, nil, damaged("%s is damaged: %w", d.SnapshotDir(), err)
	}
	for n, index := range slices.Backward(files) {
		r, c, err := d.readLogAfter(index)
		at := c.record(index)
		committed := at >= 0 && index > 0 && index <= c.hard.GetCommit()
		if !committed && !isEnvironmentError(err) {
			continue // err proves nothing: without entries, the writes in the newest segment cannot be counted
		}
		if err != nil {
			return nil, nil, err
		}

		r.Snap, r.State, err = d.ReadSnapshot(index)
		if term := c.snapshots[at].GetTerm(); err == nil && r.Snap.Term != term {
			err = fmt.Errorf("%s has term %d, but the log records term %d", d.SnapshotPath(index), r.Snap.Term, term)
		}
		if errors.Is(err, kv.ErrUnknownVersion) {
			return nil, nil, fmt.Errorf("%w: %w", ErrRefused, err)
		}
		if err == nil {
			// Older files are kept as fallbacks. Some of them are recorded in skipped segments.
			d.recorded = slices.DeleteFunc(files[:n+1], func(i uint64) bool { return i >= c.from && c.record(i) < 0 })
			return r, c, nil
		}
		*unusable = append(*unusable, err)
		d.log.Error("could not use the snapshot; trying the previous one", zap.Uint64("index", index), zap.Error(err))
	}

	// Only a member that has never had a snapshot can start without one.
	r, c, err := d.readLogAfter(0)
	if err == nil && c.newestSnapshot() > 0 {
		cause := errors.Join(*unusable...)
		if cause == nil {
			cause = fs.ErrNotExist
		}
		err = damaged("no usable snapshot in %s: %w", d.SnapshotDir(), cause)
	}
	return r, c, err
}

// readLogAfter returns the hard state, and the entries after the snapshot at index. The logContent is never nil.
func (d *Store) readLogAfter(index uint64) (*Loaded, *logContent, error) {
	var ents []*raftpb.Entry
	c, err := scanLog(d.LogDir(), index, func(e *raftpb.Entry) {
		for len(ents) > 0 && ents[len(ents)-1].GetIndex() >= e.GetIndex() { // e replaces them
			ents = ents[:len(ents)-1]
		}
		if e.GetIndex() > index {
			ents = append(ents, e)
		}
	})
	if err == nil {
		err = d.mark.check(c)
	}

	if err != nil {
		err = damaged("the log in %s is damaged: %w", d.LogDir(), err)
	} else if c.meta.MemberID != d.id {
		err = fmt.Errorf("%w: %s belongs to member %d, but --id is %d; fix --data-dir or --id",
			ErrRefused, d.Dir, c.meta.MemberID, d.id)
	}
	return &Loaded{Meta: c.meta, Hard: c.hard, Entries: ents, State: kv.NewState()}, c, err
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

// replaceHint says what to do if a member has lost data and cannot retire.
const replaceHint = "if a majority of the members is running, start this one with --replace and an empty --data-dir; " +
	"otherwise see pontoon recover --help"

// Check returns an error if the log would make raft panic. dir is the log's directory, for the
// text.
func (r *Loaded) Check(dir string) error {
	last := r.Snap.Index
	term := r.Snap.Term
	for _, e := range r.Entries {
		switch {
		case e.GetIndex() != last+1:
			return damaged("entry %d is missing from the log in %s", last+1, dir)
		case e.GetTerm() < term || e.GetTerm() > r.Hard.GetTerm():
			return damaged("the log in %s has entry %d with term %d after an entry with term %d; its current term is %d",
				dir, e.GetIndex(), e.GetTerm(), term, r.Hard.GetTerm())
		}
		last = e.GetIndex()
		term = e.GetTerm()
	}

	if c := r.Hard.GetCommit(); c > last || c < r.Snap.Index {
		return damaged("the log in %s ends at entry %d, but entry %d was committed", dir, last, c)
	}
	if r.Snap.Index == 0 && !r.Meta.Joined {
		return damaged("the log in %s has no snapshot to start from", dir)
	}
	return nil
}
