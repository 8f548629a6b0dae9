package storage

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
)

// Log is the part of a Store that a Write uses. Tests replace it.
type Log interface {
	Save(hs *raftpb.HardState, ents []*raftpb.Entry) error
	SaveSnapshot(meta *raftpb.SnapshotMetadata) error
	Install(meta *raftpb.SnapshotMetadata, hs *raftpb.HardState, ents []*raftpb.Entry) error
	Release(snapshotIndex uint64) error
	SnapshotHeader(index uint64) (SnapshotHeader, error)
	OldestSnapshot() uint64
}

// Write is one update of the log. It has at most one of Install and Record.
type Write struct {
	HardState *raftpb.HardState
	Entries   []*raftpb.Entry
	Install   *raftpb.SnapshotMetadata // a snapshot from a leader, which replaces the log before Entries
	Record    *raftpb.SnapshotMetadata // a snapshot of this member's own data, whose file is durable

	// Results:
	Installed SnapshotHeader // the header of Install's file
	Oldest    uint64         // after Record: the oldest snapshot to keep, or 0 to keep all
	Took      time.Duration  // set by the caller of To
}

// To performs the write, and returns when it is durable. supported is called before a snapshot is installed; if it
// fails, the log is unchanged. All other errors wrap ErrDisk, and the log must then not be used again.
func (w *Write) To(log Log, supported func(*membership.Table) error) error {
	if w.Install != nil {
		return w.install(log, supported)
	}
	if err := log.Save(w.HardState, w.Entries); err != nil || w.Record == nil {
		return err
	}
	if err := log.SaveSnapshot(w.Record); err != nil {
		return err
	}
	if w.Oldest = log.OldestSnapshot(); w.Oldest > 0 {
		return log.Release(w.Oldest)
	}
	return nil
}

// install reads only the header of the file, which was verified when it was received.
func (w *Write) install(log Log, supported func(*membership.Table) error) (err error) {
	if w.Installed, err = log.SnapshotHeader(w.Install.GetIndex()); err != nil {
		return fmt.Errorf("%w: install snapshot: %w", ErrDisk, err)
	}
	if err := supported(w.Installed.Members); err != nil {
		return err
	}
	return log.Install(w.Install, w.HardState, w.Entries)
}
