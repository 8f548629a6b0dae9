package storage

import (
	"errors"
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/codec"
	"pontoon/internal/data/kv"
)

// Salvage returns what can still be read from the files of a member that has lost data, for ForceNewCluster: the newest
// intact snapshot, and the log after it up to the first damaged record. If the member has no snapshot, Salvage uses the
// files of its predecessor. It changes nothing. The result may lack acknowledged writes, so a member must not start
// from it.
func (s *Store) Salvage() (*Loaded, error) {
	if err := s.CheckNotNewer(); err != nil {
		return nil, err
	}
	if s.format == 0 {
		return nil, &NoFormatError{dir: s.Dir, problem: "damaged"}
	}
	loaded, incomplete := s.salvage((*Store).ReadSnapshot)
	if isEnvironmentError(incomplete) { // the files may be intact, and must not be skipped
		return nil, s.advisor.damaged("%w", incomplete)
	}
	if owner := ReadOwner(s.Dir).MemberID; owner != s.id || owner == 0 {
		return nil, Refusef("nothing in %s shows that it belongs to member %d; check %s",
			s.Dir, s.id, s.advisor.names.Flag("id"))
	}
	if loaded == nil {
		damage := s.advisor.damaged("%s has no usable snapshot; use another member, or restore a backup", s.Dir)
		return nil, Refuse(damage)
	}
	if incomplete != nil {
		s.log.Warn("the log is damaged: later entries are lost", zap.Uint64("last", loaded.Last()), zap.Error(incomplete))
	}
	return loaded, nil
}

// SalvageTable returns the member table that Salvage would find, without reading the data. The table may be outdated,
// and is empty if none is found.
func (s *Store) SalvageTable() *membership.Table {
	loaded, _ := s.salvage(headerOnly)
	if loaded == nil {
		return &membership.Table{}
	}
	return loaded.TableAt(math.MaxUint64)
}

// snapshotReader reads the snapshot of the entry at index.
type snapshotReader func(from *Store, index uint64) (SnapshotHeader, *kv.State, error)

// headerOnly is a snapshotReader that returns no data.
func headerOnly(from *Store, index uint64) (SnapshotHeader, *kv.State, error) {
	h, err := from.SnapshotHeader(index)
	return h, nil, err
}

// salvage returns nil if read accepts no snapshot. Unlike Load, it also uses snapshots that the log does not record,
// because that record may be lost. Every snapshot contains only committed entries.
func (s *Store) salvage(read snapshotReader) (loaded *Loaded, incomplete error) {
	for _, dir := range []string{s.Dir, s.oldDir()} {
		from := &Store{Dir: dir, log: s.log, advisor: s.advisor, format: s.format}
		files, err := from.Snapshots()
		if isEnvironmentError(err) {
			return nil, err
		}
		for _, index := range slices.Backward(files) {
			header, state, err := read(from, index)
			if isEnvironmentError(err) || errors.Is(err, codec.ErrUnknownVersion) {
				return nil, err
			}
			if err == nil {
				loaded = &Loaded{Snap: header, State: state}
				return loaded, from.salvageLog(loaded)
			}
		}
	}
	return nil, nil
}

// salvageLog adds the readable part of the log to loaded, and returns an error if the log is incomplete.
func (s *Store) salvageLog(loaded *Loaded) error {
	// Entries after the snapshot are used only if they belong to the same log as the snapshot. If the log has another
	// term at the snapshot's index, what follows there was never committed, and must not be applied to the snapshot's
	// data.
	continues := true // the log starts after the snapshot, or contains its last entry
	add := func(e *raftpb.Entry) {
		index := e.GetIndex()
		switch {
		case index <= loaded.Snap.Index: // e replaces all entries after the snapshot
			loaded.Entries = loaded.Entries[:0]
			continues = index == loaded.Snap.Index && e.GetTerm() == loaded.Snap.Term
		case index <= loaded.Last()+1: // e replaces the entries from its index on; a later entry would leave a gap
			loaded.Entries = loaded.Entries[:index-loaded.Snap.Index-1]
			if continues {
				loaded.Entries = append(loaded.Entries, e)
			}
		}
	}
	content, err := scanLog(s.LogDir(), loaded.Snap.Index, add)
	for _, e := range content.unfinished {
		add(e)
	}

	loaded.Meta = Metadata{Version: 1, Owner: ReadOwner(s.Dir), InstanceID: content.meta.InstanceID}
	term := max(content.hard.GetTerm(), loaded.LastTerm())
	commit := max(content.hard.GetCommit(), loaded.Snap.Index)
	commit = min(commit, loaded.Last())
	loaded.Hard = &raftpb.HardState{Term: &term, Commit: &commit}

	// The result is complete at this point. The rest only determines whether anything was lost.
	if err != nil {
		return err
	}
	if loaded.Last() < content.last.GetIndex() {
		return errors.New("the log does not continue the newest intact snapshot")
	}
	mark, _, _ := s.readMark() // zero if it cannot be read
	return mark.check(content)
}
