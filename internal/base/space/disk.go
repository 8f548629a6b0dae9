package space

import "math/bits"

// Other programs share the disk, so it has no fixed shares. Instead, a member divides its capacity: the free space plus
// the space of its own files. Unlike the free space, the capacity does not change while a snapshot is written and the
// previous one is deleted. Each of the following gets what those before it leave:
//
//  1. the data, with MinHistory
//  2. the latest backup, and the one that will replace it
//  3. the rest of the history
//  4. older backups
//  5. old files, which the next snapshot makes unnecessary
//
// "State" means the data and the history together, which is what a snapshot contains.

const (
	// Segment is the size of a log file: wal.SegmentSizeBytes.
	Segment = 64 * 1000 * 1000
	// emptyLog is the size of a log without entries. The current segment and the next one are preallocated.
	emptyLog = 2 * Segment
	// negligible is the size of backups that are too small to be worth deleting or skipping.
	negligible = 4 << 20
)

// Reserve is the free disk space below which writes are rejected; see --disk-reserve.
type Reserve int64

// Resume returns the free space at which writes are accepted again. It is above the reserve, so that the member does
// not flap between rejecting and accepting writes.
func (r Reserve) Resume() int64 { return int64(r + r/16 + 1) }

// DiskFor returns the capacity in which a state of this size can be updated indefinitely, without backups. It has room
// for two snapshots, because one is deleted only when the next one is complete, and for a log half the size of a
// snapshot.
func (r Reserve) DiskFor(state int64) int64 {
	return r.Resume() + emptyLog + Segment + 2*state + state/2
}

// MinVolume returns the size of the smallest file system on which an empty store can be updated indefinitely.
func (r Reserve) MinVolume() int64 { return r.DiskFor(MinHistory) }

// Needs is the free disk space that a member needs in order to start with imported data.
type Needs struct {
	Now   int64 // to write the first snapshot and the log, and then to accept writes
	Later int64 // to keep accepting writes, without backups and with the shortest history; at least Now
}

// NeedsFor returns the free disk space needed for the given sizes of the data and the history.
func (r Reserve) NeedsFor(data, history int64) Needs {
	now := int64(r) + emptyLog + data + history
	return Needs{Now: now, Later: max(now, r.DiskFor(data+MinHistory))}
}

// maxStateFor is the inverse of DiskFor.
func (r Reserve) maxStateFor(capacity int64) int64 { return (capacity - r.DiskFor(0)) / 5 * 2 }

// BackupSize estimates the size of a backup from the number of keys and the total size of their names and values. It
// assumes binary values, which a backup encodes in base64.
func BackupSize(keys int, bytes int64) int64 { return bytes + bytes/3 + 100*int64(keys) }

// Files describes the file system of the data directory, and the files that a member needs in order to start.
type Files struct {
	Size         int64 // of the file system
	Free         int64
	Log          int64
	Snapshot     int64
	NextSnapshot int64 // the part that has been written or received so far
}

// Backups describes a member's backups on the file system of the data directory.
type Backups struct {
	Older      int64 // all backups except the latest
	Latest     int64
	Next       int64 // an estimate; zero if the next one will be written elsewhere
	Unfinished int64 // the part of the next backup that has been written so far
	Default    bool  // they are in the default directory, so the operator may not know about them
}

// Disk is the usage of a member's disk.
type Disk struct {
	Files
	Backups Backups
	Reserve Reserve
	Low     bool // writes are being rejected for lack of space

	Data     int64
	PeakData int64 // the largest size of the data during the period that the history covers
	History  int64

	// UsualCapacity is the typical result of Capacity in the last few seconds. A single result can be too low, because
	// file systems take a moment to report the space of deleted files as free.
	UsualCapacity int64
}

// Plan says what a member has to do to stay within its disk.
type Plan struct {
	Limits StateLimits

	WriteSnapshot  bool  // the space of the old files is needed
	DeleteBackups  int64 // how much to delete, starting with the oldest backup
	NextBackupFits bool
	BackupsAtLimit bool // the next backup will displace an older one, or does not fit
}

// StateLimits are the sizes of the state that a member has room for. The history is replicated, so the member cannot
// enforce them itself; see Voters. Zero means that the member sets no limit.
type StateLimits struct {
	Disk   int64 // alongside the files of other programs; zero if a shorter history would not help
	Volume int64 // if the member had its file system to itself
}

// Capacity returns the space that other programs leave to the member.
func (d Disk) Capacity() int64 {
	return d.Free + d.Log + d.Snapshot + d.NextSnapshot + d.Backups.Older + d.Backups.Latest + d.Backups.Unfinished
}

// Plan divides the disk.
func (d Disk) Plan() Plan {
	if d.Size == 0 { // some network file systems report no sizes
		return Plan{NextBackupFits: true}
	}

	usual := d
	usual.Free += max(d.UsualCapacity-d.Capacity(), 0)

	var p Plan
	excess := usual.shortfallForOthers() // of the older backups; negative if there is room for more
	if d.canKeepWriting() {
		room, nextBackupFits := usual.roomAfterBackups()
		spare := room - d.Reserve.DiskFor(d.state()) - d.Backups.Older
		p.Limits.Disk = usual.stateLimit(room)
		p.NextBackupFits = nextBackupFits
		p.WriteSnapshot = d.snapshotIsDue(spare)
		excess = max(excess, usual.shortfallForState(spare))
	}

	p.Limits.Volume = roundLimit(d.Reserve.maxStateFor(d.Size))
	p.DeleteBackups = max(excess, d.shortfallForWrites())
	p.BackupsAtLimit = !p.NextBackupFits || excess+d.Backups.Next > 0
	return p
}

// roomAfterBackups returns the capacity that is left after the latest backup and, if it fits, the next one.
func (d Disk) roomAfterBackups() (room int64, nextFits bool) {
	room = d.Capacity() - d.Backups.Latest
	// Use the peak size, so that a delete is not dropped from the history to make room for a backup that would not
	// contain the deleted keys.
	if room-d.Backups.Next < d.Reserve.DiskFor(d.PeakData+MinHistory) {
		return room, d.Backups.Next <= negligible
	}
	return room - d.Backups.Next, true
}

// stateLimit returns the largest state that fits in room. If the capacity has dropped suddenly, the files on disk are
// larger than planned, and the next snapshot must also fit beside them.
func (d Disk) stateLimit(room int64) int64 {
	besideOldFiles := d.Capacity() - d.Backups.Latest - d.Snapshot - d.Log - d.Reserve.Resume()
	return roundLimit(min(d.Reserve.maxStateFor(room), besideOldFiles))
}

// shortfallForState returns how much of the older backups to delete to make room for the state, both in the long run
// and for the next snapshot. That snapshot can be larger than planned if it comes from the leader.
func (d Disk) shortfallForState(spare int64) int64 {
	forSnapshot := d.shortfallForSnapshot(d.state()) + d.Reserve.Resume() + Segment
	return min(max(-spare, forSnapshot), d.Backups.Older-negligible)
}

func (d Disk) state() int64 { return d.Data + d.History }

// minState returns the size of the state after giving up as much history as possible.
func (d Disk) minState() int64 { return d.Data + min(d.History, MinHistory) }

// canKeepWriting reports whether the member would accept writes after giving up everything except its data. If not, it
// keeps its history and its backups, because it would lose them and still be full.
func (d Disk) canKeepWriting() bool {
	snapshotFits := d.Capacity()-d.Log-d.Snapshot >= d.minState()
	acceptsWritesThen := d.Capacity()-emptyLog-d.minState() >= d.Reserve.Resume()
	return snapshotFits && acceptsWritesThen
}

// shortfallForSnapshot returns how much more free space the next snapshot needs, if it has this size. The result is
// negative if there is space to spare.
func (d Disk) shortfallForSnapshot(size int64) int64 { return max(size-d.NextSnapshot, 0) - d.Free }

// snapshotIsDue reports whether to write a snapshot now, because the old files use more than the spare room.
func (d Disk) snapshotIsDue(spare int64) bool {
	// Half of the log's share in DiskFor must remain for the entries that arrive while the snapshot is being written.
	allowed := max(spare, 0) + d.state()/4 + negligible

	// A snapshot that needs the reserve stops writes, so it waits until the history has been shortened.
	needed := d.state()
	if d.History > MinHistory {
		needed += int64(d.Reserve)
	}
	return d.OldFiles() > allowed && d.NextSnapshot == 0 && d.Free >= needed
}

// OldFiles returns how many bytes the next snapshot should free.
func (d Disk) OldFiles() int64 { return d.Log - emptyLog + max(d.Snapshot-d.state(), 0) }

// shortfallForOthers returns how much of the older backups to delete for the sake of other programs. Backups in the
// default directory leave a fifth of the file system free, because a kubelet evicts pods below 15%. They can always use
// 1%.
func (d Disk) shortfallForOthers() int64 {
	b := d.Backups
	if !b.Default {
		return -Unlimited
	}
	freeAfterNext := d.Free - max(b.Next-b.Unfinished, 0)
	return min(d.Size/5-freeAfterNext, b.Older-d.Size/100)
}

// shortfallForWrites returns how much of the backups to delete because writes are about to be rejected, or 0 if that is
// not necessary or would not help. This is the only reason to delete the latest backup.
func (d Disk) shortfallForWrites() int64 {
	b := d.Backups
	needed := int64(d.Reserve)
	if d.Low {
		needed = d.Reserve.Resume()
	}
	lack := max(needed, Segment) - d.Free - b.Unfinished // an unfinished backup fails and is deleted
	switch {
	case b.Older+b.Latest <= negligible:
		return 0
	case lack <= b.Older+b.Latest:
		return max(lack, 0)
	case d.canKeepWriting(): // writes resume after a snapshot
		return max(d.shortfallForSnapshot(d.minState())-b.Unfinished, 0)
	}
	return 0
}

// roundLimit rounds a limit for the state down by up to 3%, so that it rarely changes. Each change takes a log entry.
func roundLimit(limit int64) int64 {
	limit = min(max(limit, MinHistory), Unlimited)
	shift := bits.Len64(uint64(limit)) - 6
	return limit >> shift << shift
}
