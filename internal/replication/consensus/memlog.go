package consensus

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/messages"
)

// This file keeps the newest part of the log in memory, from where raft sends it to followers. Package storage
// has the log on disk.
//
// Snapshots stay in files. With raft's own MemoryStorage, creating one would copy the whole state on the raft loop.

// MemLog implements raft.Storage. Only the raft loop may call its methods. Do not call CreateSnapshot: the snapshot in
// MemoryStorage is the one that the log starts after.
type MemLog struct {
	*raft.MemoryStorage
	newest  *raftpb.Snapshot // metadata of the newest snapshot file, or nil if there is none
	maxHeld int64            // maximum size in bytes while a follower receives a snapshot

	members         func() *membership.Table
	requestSnapshot func() // called when a follower needs a snapshot and the newest file is not suitable
	grownBytes      int64  // since the last trim
	recheckAt       uint64 // tick at which to call trim again, if any
}

// Append adds entries, like MemoryStorage.Append, and counts their size.
func (l *MemLog) Append(ents []*raftpb.Entry) error {
	l.grownBytes += messages.EntryBytes(ents...)
	return l.MemoryStorage.Append(ents)
}

// Snapshot returns the newest snapshot if it is suitable for a follower. Otherwise it requests a new one and returns
// raft.ErrSnapshotTemporarilyUnavailable; raft retries at the next heartbeat.
//
// A snapshot is not suitable if there is a gap between it and the log. Nor is one from before the last membership
// change, because a member that it does not list would reject it (etcd#12473).
func (l *MemLog) Snapshot() (*raftpb.Snapshot, error) {
	first, _ := l.FirstIndex() // never returns an error
	meta := l.newest.GetMetadata()
	reachesLog := meta.GetIndex() > 0 && meta.GetIndex()+1 >= first
	if reachesLog && membership.SameConfState(meta.GetConfState(), membership.ConfState(l.members())) {
		return proto.CloneOf(l.newest), nil
	}
	l.requestSnapshot()
	return nil, raft.ErrSnapshotTemporarilyUnavailable
}

const (
	// TrimEvery is the number of bytes by which the log must grow before it is trimmed again.
	TrimEvery = 1 << 20

	recheckTicks = 10 // pause before the next trim, if followers needed entries that could otherwise be dropped
)

// logNeeds determines which entries stay in memory. The last three fields are log indexes.
type logNeeds struct {
	Keep     int64  // bytes of the newest entries to keep in any case, for followers that lag a little or restart
	MaxLag   int64  // maximum bytes to keep for recently active followers
	Applied  uint64 // last applied entry; raft may still return later ones in a Ready
	Snapshot uint64 // oldest snapshot that a follower is waiting for, receiving or installing
	Lag      uint64 // last entry that all recently active followers have
}

// noFollower as the value of Snapshot or Lag means that no follower needs entries.
const noFollower = math.MaxUint64

// TrimDue reports whether trim should be called. The raft loop asks at every tick.
func (l *MemLog) TrimDue(tick uint64) bool {
	recheckDue := l.recheckAt > 0 && tick >= l.recheckAt
	return l.grownBytes >= TrimEvery || recheckDue
}

// trim removes the entries that are not needed, whether or not a snapshot contains them.
func (l *MemLog) trim(tick uint64, n logNeeds) error {
	l.grownBytes = 0
	l.recheckAt = 0
	first, _ := l.FirstIndex() // neither call returns errors
	last, _ := l.LastIndex()
	ents, err := l.Entries(first, last+1, math.MaxUint64)
	if err != nil {
		return nil // the log is empty
	}
	to, more := n.lastUnneeded(ents, l.maxHeld)
	if more {
		l.recheckAt = tick + recheckTicks
	}
	if to == 0 {
		return nil
	}
	return l.Compact(to)
}

// lastUnneeded returns the index of the last entry that can be removed, or 0. more reports whether later entries could
// be removed if followers did not need them now.
//
// Entries that a recently active follower lacks are kept up to MaxLag bytes, which spares that follower a snapshot.
// Entries after a snapshot that is being sent are kept up to maxHeld bytes, because the follower would otherwise need
// the next snapshot as soon as it has installed this one. The limits keep a slow follower from exhausting the leader's
// memory. A follower that needs older entries gets a snapshot.
func (n logNeeds) lastUnneeded(ents []*raftpb.Entry, maxHeld int64) (to uint64, more bool) {
	var held int64
	for _, e := range slices.Backward(ents) {
		held += messages.EntryBytes(e)
		i := e.GetIndex()
		if held <= n.Keep || i > n.Applied {
			continue
		}
		neededAfterSnapshot := i > n.Snapshot
		neededByFollower := i > n.Lag && held <= n.MaxLag
		isNeeded := neededAfterSnapshot || neededByFollower
		if !isNeeded || held > maxHeld {
			return i, more
		}
		more = true
	}
	return 0, more
}
