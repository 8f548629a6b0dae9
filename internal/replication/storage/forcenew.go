package storage

import (
	crand "crypto/rand"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
)

// If a majority is permanently lost, an operator can force a new cluster from one member. See
// docs/decisions/alone.md for the rationale.
//
// The member keeps its entire log. Entries that remove the other members are appended, and all
// entries count as committed. The next start applies them as usual. Only the cluster ID changes. It
// is stored at the start of the log and of the snapshot, so both are written again, next to the old
// files, and then exchanged with them:
//
//	alone.tmp  incomplete new files
//	alone      complete new files: from now on, each start finishes the exchange
//	replaced   the old files

// ForceNewCluster makes this member the only member of a new cluster, and returns the cluster's
// member table. r is the result of the preceding call to Load or Salvage. Afterward, only Close may be
// called.
func (d *Store) ForceNewCluster(r *Loaded) (*membership.Table, error) {
	next, err := r.forcedCluster()
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrRefused, d.LogDir(), err)
	}
	if err := d.writeForced(next); err != nil {
		return nil, fmt.Errorf("%w: force a new cluster: %w", ErrDisk, err)
	}
	if err := errors.Join(d.closeLog(), d.finishForceNew()); err != nil {
		return nil, fmt.Errorf("%w: force a new cluster: %w; the next start finishes it", ErrDisk, err)
	}
	return next.TableAt(math.MaxUint64), nil
}

// forcedCluster returns the new content of the log and the snapshot. It does not change r.
func (r *Loaded) forcedCluster() (*Loaded, error) {
	next := r.withoutOwnRemoval()
	table := next.TableAt(math.MaxUint64)
	self, ok := table.Get(r.Meta.MemberID)
	if !ok {
		return nil, fmt.Errorf("member %d was removed from the cluster", r.Meta.MemberID)
	}
	var changes []membership.TableChange
	change := func(op membership.Op, id uint64) {
		changes = append(changes, membership.TableChange{
			Version: membership.ChangeVersion,
			Op:      op,
			Member:  membership.Member{ID: id},
		})
	}
	if self.Learner { // first, because there must always be a voter
		change(membership.OpPromote, self.ID)
	}
	for _, x := range table.Members {
		if x.ID != self.ID {
			change(membership.OpRemove, x.ID)
		}
	}
	next.Snap.Members = r.Snap.Members.Continued(rand.Uint64() | 1)
	next.Meta.ClusterID = next.Snap.Members.ClusterID
	for _, c := range changes {
		cc, err := membership.EncodeChange(c)
		if err != nil {
			return nil, err
		}
		data, err := proto.Marshal(cc)
		if err != nil {
			return nil, err
		}
		next.add(raftpb.EntryConfChangeV2, data)
	}
	// The lost members may have acknowledged changes that this log does not contain.
	var skip [][]byte
	for _, c := range kv.Skip(kv.SkipTo(r.State.Revision(), time.Now()), "pontoon/recover/"+crand.Text()) {
		skip = append(skip, kv.AppendCommand(nil, &c))
	}
	next.add(raftpb.EntryNormal, kv.AppendBatch(nil, 0, 0, 0, skip...))
	next.Hard = &raftpb.HardState{Term: r.Hard.Term, Vote: r.Hard.Vote, Commit: new(next.Last())}
	return next, nil
}

// withoutOwnRemoval returns a copy of r in which this member's removal is replaced by an empty
// entry, unless the removal is known to be committed. This lets the member form a new cluster: it
// may have the only remaining copy of some writes.
func (r *Loaded) withoutOwnRemoval() *Loaded {
	next := *r
	next.Entries = slices.Clone(r.Entries)
	for i, e := range next.Entries {
		if index := e.GetIndex(); index > r.Hard.GetCommit() && membership.IsChange(e) &&
			next.TableAt(index).IsRemoved(r.Meta.MemberID) {
			next.Entries[i] = &raftpb.Entry{Type: raftpb.EntryNormal.Enum(), Index: e.Index, Term: e.Term}
		}
	}
	return &next
}

func (r *Loaded) add(t raftpb.EntryType, data []byte) {
	r.Entries = append(r.Entries, &raftpb.Entry{
		Type:  t.Enum(),
		Index: new(r.Last() + 1),
		Term:  new(r.Hard.GetTerm()),
		Data:  data,
	})
}

// Last returns the index of the last entry.
func (r *Loaded) Last() uint64 { return r.Snap.Index + uint64(len(r.Entries)) }

// writeForced writes the new files from r, and returns when they are complete and in effect.
func (d *Store) writeForced(r *Loaded) error {
	next := &Store{Dir: filepath.Join(d.Dir, "alone.tmp"), id: d.id, keep: d.keep, log: d.log}
	// Remove the files that an earlier exchange replaced: forceNewSteps would mistake them for those
	// of this one.
	if err := errors.Join(os.RemoveAll(next.Dir), os.RemoveAll(d.replacedDir()),
		makeDir(next.SnapshotDir()), syncDir(d.Dir)); err != nil {
		return err
	}
	err := next.createLog(r.Meta, func(l *raftLog) error {
		atSnapshot := &raftpb.HardState{Term: r.Hard.Term, Vote: r.Hard.Vote, Commit: new(r.Snap.Index)}
		return errors.Join(second(next.WriteSnapshot(r.Snap, r.State)),
			l.SaveSnapshot(r.Snap.Raft().Metadata, atSnapshot), l.Save(r.Hard, r.Entries))
	})
	if err != nil {
		return errors.Join(err, os.RemoveAll(next.Dir))
	}
	return errors.Join(os.Rename(next.Dir, d.forcedDir()), syncDir(d.Dir))
}

func (d *Store) forcedDir() string   { return filepath.Join(d.Dir, "alone") }
func (d *Store) replacedDir() string { return filepath.Join(d.Dir, "replaced") }

// finishForceNew exchanges the old files with those of writeForced, if there are any. It can be
// interrupted by a crash at any point.
func (d *Store) finishForceNew() error {
	for _, step := range d.forceNewSteps() {
		if pending, err := exists(d.forcedDir()); err != nil || !pending {
			return err
		}
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// forceNewSteps returns the steps of the exchange. Each can be repeated.
func (d *Store) forceNewSteps() (steps []func() error) {
	steps = append(steps, func() error { return makeDir(d.replacedDir()) }, d.createSmallFiles)
	for _, name := range []string{"synced", "retired", "old"} {
		steps = append(steps, func() error { return move(name, d.Dir, d.replacedDir()) })
	}
	for _, name := range []string{"snap", "wal"} {
		steps = append(steps, func() error {
			// An earlier attempt may have moved the new one, or only the old one.
			if pending, err := exists(filepath.Join(d.forcedDir(), name)); err != nil || !pending {
				return err
			}
			if moved, err := exists(filepath.Join(d.replacedDir(), name)); err != nil || moved {
				return err
			}
			return move(name, d.Dir, d.replacedDir())
		}, func() error {
			_ = os.Remove(filepath.Join(d.Dir, name)) // at most an empty snap, created by Open
			return move(name, d.forcedDir(), d.Dir)
		})
	}
	return append(steps, func() error { return errors.Join(os.RemoveAll(d.forcedDir()), syncDir(d.Dir)) })
}
