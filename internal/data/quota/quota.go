// Package quota keeps a member within its disk space and memory.
//
// Monitor decides which commands a member accepts while either is nearly full. It rejects commands that add data
// (kv.Command.Grows), with an error that says whether other members would accept them. Commands that free space are
// accepted, but even a delete needs space in the log, so their total size is limited while the disk is full. Writes
// resume automatically when there is enough space.
//
// Retention decides how much history the store keeps.
package quota

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/host"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
)

// Monitor tracks the usage of disk and memory, in bytes. Watch keeps it up to date.
type Monitor struct {
	DiskReserve int64 // disk space that must stay free; 0 for none
	MaxHeap     int64 // limit of the live heap, including data that exports and watches still hold; 0 for none

	maxData atomic.Int64 // limit of data; 0 for none
	data    atomic.Int64 // memory used by the data (kv.State.Memory)
	heap    atomic.Int64 // live heap
	free    atomic.Int64 // free disk space
	disk    wait.Value[api.Shortage]
	cluster wait.Value[Cluster]

	deletes, renewals atomic.Int64 // bytes of commands checked since the disks became full
}

// Cluster summarizes the voters' free space. The zero value is correct for a single member.
type Cluster struct {
	Shortage        api.Shortage // no majority of the voters has more space than this
	OthersHaveSpace bool         // a majority of the voters has space, not counting this member
}

const (
	// These limit the commands that a member accepts while the disks are full; maxDeleteBytes is about 50,000 deletes
	// of single keys. The allowances of five members fit in the next log segment, which is preallocated.
	maxDeleteBytes  = 8 << 20
	maxRenewalBytes = 4 << 20
	entryOverhead   = 128 // bytes in the log for a command, in addition to its encoding
)

var shortages = []api.Shortage{api.NoShortage, api.MemoryLow, api.DiskLow, api.DiskFull}

// CompareShortages orders shortages from least to most severe.
func CompareShortages(a, b api.Shortage) int {
	return slices.Index(shortages, a) - slices.Index(shortages, b)
}

// Shortage returns what this member is low on. The data limit does not count, because it applies to all members.
func (r *Monitor) Shortage() api.Shortage {
	disk := r.disk.Load()
	if disk == api.NoShortage && exceeds(r.heap.Load(), r.MaxHeap) {
		return api.MemoryLow
	}
	return disk
}

// SetCluster records the voters' free space.
func (r *Monitor) SetCluster(c Cluster) { r.cluster.Store(c) }

// clusterShortage returns what the cluster is low on. If the majority depends on this member, the member's own shortage
// counts immediately, before the next poll. However, the result is DiskFull only if SetCluster has reported it, because
// the lease clock does not stop until then.
func (r *Monitor) clusterShortage() api.Shortage {
	c := r.cluster.Load()
	own := r.Shortage()
	if own == api.DiskFull {
		own = api.DiskLow
	}
	if c.OthersHaveSpace || CompareShortages(own, c.Shortage) <= 0 {
		return c.Shortage
	}
	return own
}

// Full reports whether the whole cluster rejects commands that add data.
func (r *Monitor) Full() bool {
	return r.clusterShortage() != api.NoShortage || exceeds(r.data.Load(), r.maxData.Load())
}

// Check returns an error if a command must not be proposed now: errs.DiskLow or errs.MemoryLow if the cluster is full,
// and errs.MemberFull if only this member is.
func (r *Monitor) Check(c *kv.Command) error {
	cluster := r.clusterShortage()
	if cluster != api.DiskFull && r.deletes.Load()+r.renewals.Load() != 0 {
		r.deletes.Store(0)
		r.renewals.Store(0)
	}
	switch {
	case cluster == api.DiskFull:
		return r.checkWhileFull(c)
	case !c.Grows():
		return nil
	case cluster == api.DiskLow:
		return errs.DiskLow
	case exceeds(r.data.Load(), r.maxData.Load()):
		return fmt.Errorf("%w: the data uses %d MiB; the limit is %d MiB",
			errs.MemoryLow, r.data.Load()>>20, r.maxData.Load()>>20)
	case cluster == api.MemoryLow:
		return fmt.Errorf("%w: too few members have free memory; this one uses %d of %d MiB, including requests in progress",
			errs.MemoryLow, r.heap.Load()>>20, r.MaxHeap>>20)
	case r.Shortage() != api.NoShortage && c.Op != kv.OpKeepAlive:
		return errs.MemberFull
	}
	return nil
}

// checkWhileFull is Check for a cluster whose disks are full. Renewals have their own limit, so that they leave space
// for deletes. Most renewals need no log entry. A rejected renewal does not cause the lease to expire, because the
// lease clock is stopped.
func (r *Monitor) checkWhileFull(c *kv.Command) error {
	used := &r.deletes
	most := int64(maxDeleteBytes)
	if c.Op == kv.OpKeepAlive {
		used = &r.renewals
		most = maxRenewalBytes
	}
	switch {
	case c.Grows():
		return errs.DiskLow
	case used.Add(int64(len(kv.AppendCommand(nil, c)))+entryOverhead) > most:
		return fmt.Errorf("%w, and the log has no space left even for deletes and renewals", errs.DiskLow)
	}
	return nil
}

// Problem returns an error that tells operators how to free disk space or memory, or nil if neither is low.
func (r *Monitor) Problem() error {
	switch {
	case r.DiskLow():
		return errors.New("the disk of this member is nearly full (bytes or inodes; see df and df -i); free some space")
	case r.MemoryLow():
		return fmt.Errorf("%w, and writes that add data are rejected; delete keys, or give all members more memory",
			errs.MemoryLow)
	}
	return nil
}

func exceeds(n, limit int64) bool { return limit > 0 && n > limit }

// MemoryLow reports whether commands that add data are rejected because memory is low.
func (r *Monitor) MemoryLow() bool {
	return exceeds(r.data.Load(), r.maxData.Load()) || exceeds(r.heap.Load(), r.MaxHeap)
}

// DiskLow reports whether this member's disk space is low.
func (r *Monitor) DiskLow() bool { return r.disk.Load() != api.NoShortage }

// DiskFree returns the free disk space when it was last checked.
func (r *Monitor) DiskFree() int64 { return r.free.Load() }

// MaxData returns the limit of the memory used by the data; 0 for none.
func (r *Monitor) MaxData() int64 { return r.maxData.Load() }

// SetMaxData changes the limit that MaxData returns.
func (r *Monitor) SetMaxData(n int64) { r.maxData.Store(n) }

// Data returns the memory used by the data.
func (r *Monitor) Data() int64 { return r.data.Load() }

// SetData must be called after each change of the data.
func (r *Monitor) SetData(n int64) { r.data.Store(n) }

// SetDisk records the free disk space. Once disk space is low, it stays low until a sixteenth more than the reserve is
// free, so that writes are not rejected and accepted in turn.
func (r *Monitor) SetDisk(free int64) {
	r.free.Store(free)
	switch {
	case free < r.DiskReserve/2:
		r.disk.Store(api.DiskFull)
	case free < r.DiskReserve, r.DiskLow() && free <= r.DiskReserve+r.DiskReserve/16:
		r.disk.Store(api.DiskLow)
	default:
		r.disk.Store(api.NoShortage)
	}
}

const (
	lookEvery = 250 * time.Millisecond
	// While memory is low, Watch runs the garbage collector to detect freed memory. The pause between collections
	// doubles up to this limit. It starts short because aborting slow requests often ends a shortage at once.
	collectEvery = 10 * time.Second
)

// Watch checks disk and memory at regular intervals until ctx is done, and logs changes. free returns the free disk
// space.
func (r *Monitor) Watch(ctx context.Context, free func() (int64, error), log *zap.Logger) {
	var collected time.Time
	memoryWasLow := false
	pause := lookEvery
	for {
		r.CheckDisk(free, log)

		r.heap.Store(host.LiveHeap())
		if !exceeds(r.heap.Load(), r.MaxHeap) {
			pause = lookEvery
		} else if time.Since(collected) >= pause {
			runtime.GC()
			r.heap.Store(host.LiveHeap())
			collected = time.Now()
			pause = min(2*pause, collectEvery)
		}

		if low := r.MemoryLow(); low != memoryWasLow {
			memoryWasLow = low
			if low {
				log.Error("memory is nearly full: rejecting writes that add data; "+
					"delete keys, or give all members more memory",
					zap.Int64("data_bytes", r.Data()),
					zap.Int64("max_data_bytes", r.MaxData()),
					zap.Int64("heap_bytes", r.heap.Load()),
					zap.Int64("max_heap_bytes", r.MaxHeap))
			} else {
				log.Info("memory is no longer low: accepting all writes", zap.Int64("data_bytes", r.Data()))
			}
		}
		if wait.Sleep(ctx, lookEvery) != nil {
			return
		}
	}
}

const (
	minReclaim = 4 << 20          // a smaller amount is not worth a garbage collection
	maxReclaim = 30 * time.Second // a slow backup must not keep a member from catching up
)

// Reclaim frees the memory of data that was dropped, so that the new data can reuse it. Clones may still hold the old
// data: those of a snapshot that is being written, a scrub, a backup or an export. If they do, and a second copy would
// not fit, Reclaim waits for them, until maxReclaim has passed or stop is closed.
func (r *Monitor) Reclaim(stop <-chan struct{}, log *zap.Logger) {
	start := time.Now()
	size := r.Data()
	if size < minReclaim {
		return
	}

	for {
		runtime.GC()
		live := host.LiveHeap()
		if live < size/2 || !exceeds(live+size, r.MaxHeap) {
			return
		}
		if time.Since(start) >= maxReclaim {
			log.Warn("loading a snapshot while a slow backup holds the old data: memory may run out",
				zap.Int64("heap_bytes", live))
			return
		}
		select {
		case <-time.After(time.Second):
		case <-stop:
			return
		}
	}
}

// CheckDisk checks the free disk space once, and logs whether it has become low or is no longer low.
func (r *Monitor) CheckDisk(free func() (int64, error), log *zap.Logger) {
	n, err := free()
	if err != nil {
		log.Warn("could not determine the free disk space", zap.Error(err))
		return
	}
	before := r.DiskLow()
	r.SetDisk(n)
	switch now := r.DiskLow(); {
	case now && !before:
		log.Error("the disk is nearly full (bytes or inodes; see df and df -i): rejecting writes that add data; free some space",
			zap.Int64("free_bytes", n),
			zap.Int64("reserve_bytes", r.DiskReserve))
	case before && !now:
		log.Info("disk space is no longer low: accepting writes", zap.Int64("free_bytes", n))
	}
}
