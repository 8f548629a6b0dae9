package storage

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// Log is the part of a Store that carries out a Write. Tests replace it. All errors wrap ErrDisk.
type Log interface {
	Save(hs *raftpb.HardState, ents []*raftpb.Entry) error
	SaveSnapshot(meta *raftpb.SnapshotMetadata) error
	Install(meta *raftpb.SnapshotMetadata, hs *raftpb.HardState, ents []*raftpb.Entry) error
	Release(snapshotIndex uint64) error
	SnapshotHeader(index uint64) (SnapshotHeader, error)
}

// Write is one update of the log. It has at most one of Install and Record.
type Write struct {
	HardState *raftpb.HardState
	Entries   []*raftpb.Entry
	Install   *raftpb.SnapshotMetadata // a snapshot from a leader, which replaces the log before Entries
	Record    *raftpb.SnapshotMetadata // a snapshot of this member's own data, whose file is durable

	// The remaining fields are set when the write is complete.
	Installed SnapshotHeader // the header of Install's file
	Took      time.Duration  // how long the write took
}
