package storage

import (
	"errors"
	"fmt"
	"os"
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
func (d *Store) Load() (*Loaded, error) {
	if err := d.loadSmallFiles(); err != nil {
		return nil, err
	}
	if err := d.flushLog(); err != nil {
		return nil, fmt.Errorf("%w: sync log: %w", ErrDisk, err)
	}
	c, err := readLog(d.LogDir())
	if err == nil {
		err = d.mark.check(c)
	}
	if err != nil {
		return nil, damaged("the log in %s is damaged: %w", d.LogDir(), err)
	}
	if c.meta.MemberID != d.id {
		return nil, fmt.Errorf("%w: %s belongs to member %d, but --id is %d; fix --data-dir or --id",
			ErrRefused, d.Dir, c.meta.MemberID, d.id)
	}
	if err := c.clearTornTail(); err != nil {
		return nil, fmt.Errorf("%w: open log: %w", ErrDisk, err)
	}
	if c.incomplete {
		d.log.Warn("removed an incomplete write from the end of the log, left by a crash", zap.String("dir", d.LogDir()))
		if c, err = readLog(d.LogDir()); err != nil {
			return nil, damaged("the log in %s is damaged: %w", d.LogDir(), err)
		}
	}
	r := &Loaded{Meta: c.meta, Hard: c.hard, State: kv.NewState()}
	if err := d.loadSnapshot(r, c); err != nil {
		return nil, err
	}
	start := &walpb.Snapshot{Index: new(r.Snap.Index), Term: new(r.Snap.Term)}
	if r.Entries, err = d.openLog(start, c); err != nil {
		return nil, damaged("the log in %s cannot be read after entry %d: %w", d.LogDir(), r.Snap.Index, err)
	}
	if err := r.Check(d.LogDir()); err != nil {
		return nil, err
	}
	d.meta = c.meta
	return r, d.openMark(syncMark{c.writes, c.hard.GetTerm()})
}

func (d *Store) loadSmallFiles() (err error) {
	if exists(d.retiredPath()) {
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

// loadSnapshot reads the newest intact snapshot that is recorded in the log.
func (d *Store) loadSnapshot(r *Loaded, c *logContent) error {
	d.recorded = nil
	var unusable []error
	for _, s := range slices.Backward(c.snapshots) {
		index := s.GetIndex()
		if index == 0 || index > c.hard.GetCommit() || slices.Contains(d.recorded, index) {
			continue
		}
		if r.Snap.Index > 0 { // an older one, kept as a fallback unless it was purged
			if _, err := os.Stat(d.SnapshotPath(index)); err == nil {
				d.recorded = append(d.recorded, index)
			}
			continue
		}
		h, state, err := d.ReadSnapshot(index)
		if err == nil && h.Term != s.GetTerm() {
			err = fmt.Errorf("%s has term %d, but the log records term %d", d.SnapshotPath(index), h.Term, s.GetTerm())
		}
		if errors.Is(err, kv.ErrUnknownVersion) {
			return fmt.Errorf("%w: %w", ErrRefused, err)
		}
		if err != nil {
			unusable = append(unusable, err)
			d.log.Error("could not use the snapshot; trying the previous one", zap.Uint64("index", index), zap.Error(err))
			continue
		}
		r.Snap, r.State = h, state
		d.recorded = append(d.recorded, index)
	}
	slices.Reverse(d.recorded)
	if r.Snap.Index == 0 && len(unusable) > 0 {
		return damaged("no usable snapshot: %w", errors.Join(unusable...))
	}
	return nil
}

// replaceHint says what to do if a member has lost data and cannot retire.
const replaceHint = "if a majority of the members is running, start this one with --replace and an empty --data-dir; " +
	"otherwise see pontoon recover --help"

// Check returns an error if the log would make raft panic. dir is the log's directory, for the
// text.
func (r *Loaded) Check(dir string) error {
	last, term := r.Snap.Index, r.Snap.Term
	for _, e := range r.Entries {
		switch {
		case e.GetIndex() != last+1:
			return damaged("entry %d is missing from the log in %s", last+1, dir)
		case e.GetTerm() < term || e.GetTerm() > r.Hard.GetTerm():
			return damaged("the log in %s has entry %d with term %d after an entry with term %d; its current term is %d",
				dir, e.GetIndex(), e.GetTerm(), term, r.Hard.GetTerm())
		}
		last, term = e.GetIndex(), e.GetTerm()
	}
	if c := r.Hard.GetCommit(); c > last || (c < r.Snap.Index && r.Snap.Index > 0) {
		return damaged("the log in %s ends at entry %d, but entry %d was committed", dir, last, c)
	}
	if r.Snap.Index == 0 && !r.Meta.Joined {
		return damaged("the log in %s has no snapshot to start from", dir)
	}
	return nil
}
