package dryrun

import (
	"errors"
	"os"
	"runtime"
	"runtime/debug"
	"time"

	"pontoon/internal/base/host"
	"pontoon/internal/base/space"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/join"
)

// Memory describes the memory of the machine or container, in bytes.
type Memory struct {
	Limit int64 // what the member may use once etcd has stopped
	Free  int64 // what is currently free, with etcd and other programs running
}

// MeasureMemory returns the memory available to this process. If the free memory is unknown, it assumes a quarter of
// the limit.
func MeasureMemory() Memory {
	root := os.DirFS("/")
	limit := host.TotalMemory(root)
	free, known := host.FreeMemory(root)
	if !known {
		free = limit / 4
	}
	return Memory{Limit: limit, Free: free}
}

// overhead is the memory needed for reading, in addition to the data itself. It is mostly for the history.
const overhead = 64 << 20

// maxLoad returns how much data may be loaded now. The other half of the free memory is for garbage and for etcd.
func (m Memory) maxLoad() int64 {
	return max((m.Free-overhead)/2, 1) // zero would mean no limit
}

// readData returns the snapshot's data, or nil. isIntact reports whether the file is known to be a complete snapshot.
// Any other file must not be opened as a database, because it could be the one that etcd has locked.
func (r *run) readData() (data *kv.State, isIntact bool) {
	previous := debug.SetMemoryLimit(-1)
	debug.SetMemoryLimit(min(previous, r.memory.Free/4*3))
	defer debug.SetMemoryLimit(previous)

	maxLoad := r.memory.maxLoad()
	data, err := r.read(min(r.cfg.MaxDataBytes, maxLoad))
	if isTooLarge(err) && r.cfg.MaxDataBytes <= maxLoad {
		r.check(err)
		runtime.GC()
		data, err = r.read(maxLoad) // to find out how much the member needs
	}
	if isTooLarge(err) {
		r.Verdict = Unknown
		add(&r.Memory, "the data needs more than the %s that can safely be loaded now; free some memory, "+
			"and retry", mib(maxLoad))
		return nil, true
	}
	return data, r.check(err)
}

func isTooLarge(err error) bool { return errors.As(err, new(etcdsnap.TooLargeError)) }

// read reads the snapshot as a member does, but with the given limit for the data.
func (r *run) read(limit int64) (*kv.State, error) {
	limits := join.ImportLimits(&r.cfg)
	limits.Memory = max(limit, 1)
	start := time.Now()
	data, err := etcdsnap.Read(r.snapshot, limits)
	if err != nil {
		return nil, err
	}
	add(&r.Data, "revision: %d, keys: %d, leases: %d, users: %d, roles: %d",
		data.Revision(), data.Len(), data.Leases(), len(data.Tokens()), len(data.Roles()))
	add(&r.Data, "reading took %.1f s; during the swap, writes will pause for longer than that, "+
		"because the members also copy, store and send the data", time.Since(start).Seconds())
	return data, nil
}

// reportMemory describes the memory that is needed and available. data may be nil.
func (r *run) reportMemory(data *kv.State) {
	limit := r.cfg.MaxDataBytes
	if data != nil {
		size := data.Memory()
		add(&r.Memory, "needed: %s for the data, so give the member a memory limit of at least %s",
			mib(size), mib(max(space.MemoryFor(size), smallestMember)))
		if limit/5*4 < size && size <= limit {
			add(&r.Warnings, "the data uses %d%% of its limit; new keys are rejected above the limit", size*100/limit)
		}
	}

	source := "40% of the memory limit"
	if limit < r.cfg.Memory.MaxData() {
		source = "set by --quota-backend-bytes"
	}
	add(&r.Memory, "available: %s for the data (%s)", mib(limit), source)
	add(&r.Memory, "assumed memory limit: %s (the limit of this process); if etcd's service or container has a "+
		"lower limit, repeat this command with that limit, such as GOMEMLIMIT=2GiB", mib(r.memory.Limit))
	add(&r.Memory, "currently free: %s", mib(r.memory.Free))
}

// smallestMember is the lowest memory limit that the report suggests. It matches docs/deploy.md.
const smallestMember = 512 << 20

// checkDisk compares the free disk space with what the member needs. The temporary copy of etcd's database is deleted
// before the member writes its own files, so only the larger of the two sizes counts.
func (r *run) checkDisk(data *kv.State) {
	database, log, err := r.dir.Sizes()
	if !r.check(err) {
		return
	}
	later := join.DiskNeeds(&r.cfg, data).Later
	needed := max(later, database)
	free, err := join.CheckFreeSpace(r.cfg.EtcdDir, needed, r.cfg.Names)
	fits := r.check(err)

	add(&r.Disk, "needed: %s (first %s for a temporary copy of etcd's database, then %s to keep accepting writes)",
		mib(needed), mib(database), mib(later))
	add(&r.Disk, "available: %d MiB in %s", free>>20, r.cfg.FlagDataDir())
	add(&r.Disk, "etcd's files will take up %s; keep them until the swap is complete and you have a new backup",
		mib(database+log))

	withBackups := later + 2*space.BackupSize(data.Len(), data.Bytes())
	if fits && free < withBackups && r.cfg.BackupDir == r.cfg.DefaultBackupDir() {
		add(&r.Warnings, "backups may be skipped unless %s of disk space is free; "+
			"to store them elsewhere, set PONTOON_BACKUP_DIR", mib(withBackups))
	}
}
