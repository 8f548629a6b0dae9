package storage

import (
	"errors"
	"fmt"
	"math"

	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
)

// Salvage returns what can still be read from the files of a member that has lost data, for ForceNewCluster: the newest
// intact snapshot, and the log after it up to the first damaged record. If the member has no snapshot, Salvage uses the
// files of its predecessor. It changes nothing. The result may lack acknowledged writes, so a member must not start
// from it.
func (d *Store) Salvage() (*Loaded, error) {
	r, incomplete := d.salvage((*Store).ReadSnapshot)
	if isEnvironmentError(incomplete) { // the files may be intact, and must not be skipped
		return nil, damaged("%w", incomplete)
	}
	if owner := ReadOwner(d.Dir).MemberID; owner != d.id || owner == 0 {
		return nil, fmt.Errorf("%w: nothing in %s shows that it belongs to member %d; check --id", ErrRefused, d.Dir, d.id)
	}
	if r == nil {
		return nil, fmt.Errorf("%w: %s has no usable snapshot; use another member, or restore a backup", ErrRefused, d.Dir)
	}
	if incomplete != nil {
		d.log.Warn("the log is damaged: later entries are lost", zap.Uint64("last", r.Last()), zap.Error(incomplete))
	}
	return r, nil
}

// SalvageTable returns the member table that Salvage would find, without reading the data. The table may be outdated,
// and is empty if none is found.
func (d *Store) SalvageTable() *membership.Table {
	r, _ := d.salvage(func(from *Store, index uint64) (SnapshotHeader, *kv.State, error) {
		h, err := from.SnapshotHeader(index)
		return h, nil, err
	})
	if r == nil {
		return &membership.Table{}
	}
	return r.TableAt(math.MaxUint64)
}

// salvage returns nil if read accepts no snapshot. Unlike Load, it also uses snapshots that the log does not record,
// because that record may be lost. Every snapshot contains only committed entries.
func (d *Store) salvage(read func(*Store, uint64) (SnapshotHeader, *kv.State, error)) (r *Loaded, incomplete error) {
	for _, dir := range []string{d.Dir, d.oldDir()} {
		from := &Store{Dir: dir, log: d.log}
		files, err := from.Snapshots()
		for i := len(files) - 1; i >= 0 && !isEnvironmentError(err); i-- {
			r = &Loaded{}
			if r.Snap, r.State, err = read(from, files[i]); err == nil {
				return r, from.salvageLog(r)
			}
		}
		if isEnvironmentError(err) {
			return nil, err
		}
	}
	return nil, nil
}

// salvageLog adds the readable part of the log to r, and returns an error if the log is incomplete.
func (d *Store) salvageLog(r *Loaded) error {
	continues := true // the log starts after the snapshot, or contains its last entry
	add := func(e *raftpb.Entry) {
		index := e.GetIndex()
		if index > r.Last()+1 {
			return
		}
		// e replaces the entries from its index on.
		r.Entries = r.Entries[:max(index, r.Snap.Index+1)-r.Snap.Index-1]
		if index <= r.Snap.Index {
			continues = index == r.Snap.Index && e.GetTerm() == r.Snap.Term
		} else if continues {
			r.Entries = append(r.Entries, e)
		}
	}
	c, err := scanLog(d.LogDir(), r.Snap.Index, add)
	for _, e := range c.unfinished {
		add(e)
	}

	r.Meta = Metadata{Version: 1, Owner: ReadOwner(d.Dir), Number: c.meta.Number}
	r.Hard = &raftpb.HardState{
		Term:   new(max(c.hard.GetTerm(), r.LastTerm())),
		Commit: new(min(max(c.hard.GetCommit(), r.Snap.Index), r.Last())),
	}

	// r is complete at this point. The rest only determines whether anything was lost.
	if err != nil {
		return err
	}
	if r.Last() < c.last.GetIndex() {
		return errors.New("the log does not continue the newest intact snapshot")
	}
	mark, _, _ := d.readMark() // zero if it cannot be read
	return mark.check(c)
}
