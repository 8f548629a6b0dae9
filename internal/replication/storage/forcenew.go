package storage

import (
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

// If a majority is permanently lost, an operator can force a new cluster from one member.
//
// The member keeps its entire log, and all entries count as committed, because the lost majority may have acknowledged
// entries that this member did not know to be committed. Entries that remove the other members are appended, and the
// next start applies them as usual.
//
// The cluster gets a new ID. Members of the old cluster that return may have different entries at the same indexes, so
// they must not exchange raft messages with this one. The ID is stored at the start of the log and of the snapshot, so
// both are written again, next to the old files, and then exchanged with them. A crash must not leave the log of one
// cluster with the snapshot of the other, so the exchange uses three directories:
//
//	alone.tmp  incomplete new files
//	alone      complete new files: from now on, each start finishes the exchange
//	replaced   the old files

// ForceNewCluster makes this member the only member of a new cluster, and returns the cluster's
// member table. loaded is the result of the preceding call to Load or Salvage. Afterward, only Close
// may be called.
func (s *Store) ForceNewCluster(loaded *Loaded) (*membership.Table, error) {
	next, err := loaded.forcedCluster()
	if err != nil {
		return nil, Refusef("%s: %w", s.LogDir(), err)
	}
	if err := s.writeForced(next); err != nil {
		return nil, fmt.Errorf("%w: force a new cluster: %w", ErrDisk, err)
	}

	closeErr := s.closeLog() // the old log is being replaced, so a failure is no reason to stop
	if err := errors.Join(closeErr, s.finishForceNew()); err != nil {
		return nil, fmt.Errorf("%w: force a new cluster: %w; the next start finishes it", ErrDisk, err)
	}
	return next.TableAt(math.MaxUint64), nil
}

// forcedCluster returns the new content of the log and the snapshot. It does not change l.
func (l *Loaded) forcedCluster() (*Loaded, error) {
	next := l.withoutOwnRemoval()
	table := next.TableAt(math.MaxUint64)
	self, ok := table.Get(l.Meta.MemberID)
	if !ok {
		return nil, fmt.Errorf("member %d was removed from the cluster", l.Meta.MemberID)
	}
	next.Snap.Members = l.Snap.Members.Continued(rand.Uint64() | 1) // a cluster ID is never 0
	next.Meta.ClusterID = next.Snap.Members.ClusterID

	if self.Learner { // first, because there must always be a voter
		if err := next.addChange(membership.OpPromote, self.ID); err != nil {
			return nil, err
		}
	}
	for _, member := range table.Members {
		if member.ID == self.ID {
			continue
		}
		if err := next.addChange(membership.OpRemove, member.ID); err != nil {
			return nil, err
		}
	}

	// The lost members may have acknowledged changes that this log does not contain. Their revisions are skipped,
	// because clients may have seen them, and would take a different change with the same revision for one that they
	// know.
	revision, err := l.revisionAfterSkips()
	if err != nil {
		return nil, err
	}
	now := time.Now()
	skip := kv.Skip(kv.SkipTo(revision, now))
	skip.Wall = now.UnixMilli() // the new history starts at this time
	command := kv.AppendCommand(nil, &skip)
	next.add(raftpb.EntryNormal, kv.AppendBatch(nil, 0, 0, 0, command)) // a batch that belongs to no member

	next.Hard = &raftpb.HardState{Term: l.Hard.Term, Vote: l.Hard.Vote, Commit: new(next.Last())}
	return next, nil
}

// revisionAfterSkips returns the snapshot's revision or, if it is higher, one that the log skips to.
func (l *Loaded) revisionAfterSkips() (int64, error) {
	revision := l.State.Revision()
	var batch kv.Batch
	for _, e := range l.Entries {
		if e.GetType() != raftpb.EntryNormal || len(e.GetData()) == 0 {
			continue
		}
		if err := kv.DecodeBatch(e.GetData(), &batch); err != nil {
			return 0, err
		}
		for i := range batch.Commands {
			if c := &batch.Commands[i]; c.Op == kv.OpBumpRevision {
				revision = max(revision, c.Revision)
			}
		}
	}
	return revision, nil
}

// withoutOwnRemoval returns a copy of l in which this member's removal is replaced by an empty
// entry, unless the removal is known to be committed. This lets the member form a new cluster: it
// may have the only remaining copy of some writes.
func (l *Loaded) withoutOwnRemoval() *Loaded {
	next := *l
	next.Entries = slices.Clone(l.Entries)
	for i, e := range next.Entries {
		uncommittedChange := e.GetIndex() > l.Hard.GetCommit() && membership.IsChange(e)
		if uncommittedChange && next.TableAt(e.GetIndex()).IsRemoved(l.Meta.MemberID) {
			next.Entries[i] = &raftpb.Entry{Type: raftpb.EntryNormal.Enum(), Index: e.Index, Term: e.Term}
		}
	}
	return &next
}

// addChange appends an entry that applies op to member id.
func (l *Loaded) addChange(op membership.Op, id uint64) error {
	cc, err := membership.EncodeChange(membership.TableChange{
		Version: membership.ChangeVersion,
		Op:      op,
		Member:  membership.Member{ID: id},
	})
	if err != nil {
		return err
	}
	data, err := proto.Marshal(cc)
	if err != nil {
		return err
	}
	l.add(raftpb.EntryConfChangeV2, data)
	return nil
}

// add appends an entry in the current term.
func (l *Loaded) add(t raftpb.EntryType, data []byte) {
	l.Entries = append(l.Entries, &raftpb.Entry{
		Type:  t.Enum(),
		Index: new(l.Last() + 1),
		Term:  new(l.Hard.GetTerm()),
		Data:  data,
	})
}

// Last returns the index of the last entry.
func (l *Loaded) Last() uint64 { return l.Snap.Index + uint64(len(l.Entries)) }

// writeForced writes the new files from loaded, and returns when they are complete and in effect.
func (s *Store) writeForced(loaded *Loaded) error {
	next := &Store{Dir: filepath.Join(s.Dir, "alone.tmp"), id: s.id, log: s.log, advisor: s.advisor}
	if err := os.RemoveAll(next.Dir); err != nil {
		return err
	}
	// forceNewSteps would mistake files that were replaced by an earlier run for files replaced by this one.
	if err := os.RemoveAll(s.replacedDir()); err != nil {
		return err
	}
	if err := makeDir(next.SnapshotDir()); err != nil {
		return err
	}
	if err := syncDir(s.Dir); err != nil {
		return err
	}

	err := next.createLog(loaded.Meta, func(l *raftLog) error {
		if _, err := next.WriteSnapshot(loaded.Snap, loaded.State); err != nil {
			return err
		}
		atSnapshot := &raftpb.HardState{Term: loaded.Hard.Term, Vote: loaded.Hard.Vote, Commit: new(loaded.Snap.Index)}
		if err := l.SaveSnapshot(loaded.Snap.Raft().Metadata, atSnapshot); err != nil {
			return err
		}
		return l.Save(loaded.Hard, loaded.Entries)
	})
	if err != nil {
		return errors.Join(err, os.RemoveAll(next.Dir))
	}
	return renameSync(next.Dir, s.forcedDir())
}

func (s *Store) forcedDir() string   { return filepath.Join(s.Dir, "alone") }
func (s *Store) replacedDir() string { return filepath.Join(s.Dir, "replaced") }

// finishForceNew exchanges the old files with those of writeForced, if there are any. It can be
// interrupted by a crash at any point.
func (s *Store) finishForceNew() error {
	for _, step := range s.forceNewSteps() {
		if pending, err := exists(s.forcedDir()); err != nil || !pending {
			return err
		}
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// forceNewSteps returns the steps of the exchange. Each can be repeated.
func (s *Store) forceNewSteps() []func() error {
	return []func() error{
		func() error { return makeDir(s.replacedDir()) },
		s.createSmallFiles,
		func() error { return move("synced", s.Dir, s.replacedDir()) },
		func() error { return move("retired", s.Dir, s.replacedDir()) },
		func() error { return move("old", s.Dir, s.replacedDir()) },
		func() error { return s.moveReplacedOut("snap") },
		func() error { return s.moveForcedIn("snap") },
		func() error { return s.moveReplacedOut("wal") },
		func() error { return s.moveForcedIn("wal") },
		s.removeForcedDir,
	}
}

// moveReplacedOut moves the old directory with this name to "replaced". It does nothing if an earlier attempt has
// already moved the new directory or the old one, because the name no longer refers to the old directory then.
func (s *Store) moveReplacedOut(name string) error {
	if pending, err := exists(filepath.Join(s.forcedDir(), name)); err != nil || !pending {
		return err
	}
	return moveOnce(name, s.Dir, s.replacedDir())
}

// moveForcedIn moves the new directory with this name into place.
func (s *Store) moveForcedIn(name string) error {
	_ = os.Remove(filepath.Join(s.Dir, name)) // removes at most an empty "snap" that Open has created
	return move(name, s.forcedDir(), s.Dir)
}

func (s *Store) removeForcedDir() error {
	if err := os.RemoveAll(s.forcedDir()); err != nil {
		return err
	}
	return syncDir(s.Dir)
}
