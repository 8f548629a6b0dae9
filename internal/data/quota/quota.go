// Package quota keeps a member within its disk space and memory.
//
// Monitor decides which commands a member accepts while either is nearly full. It rejects commands that add data
// (kv.Command.Grows). If memory is low, commands that free space are always accepted. If disk space is low, they are
// accepted until half of the reserve is used, because even a delete needs space in the log. Writes resume automatically
// when there is enough space.
//
// Retention decides how much history the store keeps.
package quota

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/host"
	"pontoon/internal/data/kv"
)

// Monitor tracks the usage of disk and memory, in bytes. Watch keeps it up to date.
type Monitor struct {
	DiskReserve int64 // disk space that must stay free; 0 for none
	MaxHeap     int64 // limit of the live heap, including data that exports and watches still hold; 0 for none

	maxData atomic.Int64 // limit of data; 0 for none
	data    atomic.Int64 // memory used by the data (kv.State.Memory)
	heap    atomic.Int64 // live heap
	disk    atomic.Int32 // diskOK, diskLow or diskFull
	free    atomic.Int64 // free disk space
}

const (
	diskOK   int32 = iota
	diskLow        // commands that add data are rejected
	diskFull       // all writes are rejected
)

// Check returns errs.DiskLow or errs.MemoryLow if a command must not be proposed now.
func (r *Monitor) Check(c *kv.Command) error {
	disk := r.disk.Load()
	if disk == diskOK && !r.MemoryLow() {
		return nil
	}
	grows := c.Grows()
	switch {
	case disk == diskFull, disk == diskLow && grows:
		return errs.DiskLow
	case !grows:
		return nil
	case exceeds(r.data.Load(), r.maxData.Load()):
		return fmt.Errorf("%w: the data uses %d MiB; the limit is %d MiB",
			errs.MemoryLow, r.data.Load()>>20, r.maxData.Load()>>20)
	}
	return fmt.Errorf("%w: this member uses %d MiB, including requests in progress; the limit is %d MiB",
		errs.MemoryLow, r.heap.Load()>>20, r.MaxHeap>>20)
}

// Problem returns an error that tells operators how to free disk space or memory, or nil if neither is low.
func (r *Monitor) Problem() error {
	switch {
	case r.DiskLow():
		return fmt.Errorf("%w (bytes or inodes; see df and df -i), and writes are rejected; free some space", errs.DiskLow)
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

// DiskLow reports whether some or all writes are rejected because disk space is low.
func (r *Monitor) DiskLow() bool { return r.disk.Load() != diskOK }

// IsFull reports whether a member rejects all writes if this much disk space is free.
func (r *Monitor) IsFull(free int64) bool { return free < r.DiskReserve/2 }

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
	case r.IsFull(free):
		r.disk.Store(diskFull)
	case free < r.DiskReserve, r.DiskLow() && free <= r.DiskReserve+r.DiskReserve/16:
		r.disk.Store(diskLow)
	default:
		r.disk.Store(diskOK)
	}
}

const (
	lookEvery    = 250 * time.Millisecond
	collectEvery = 10 * time.Second // while memory is low, so that freed memory is noticed soon
)

// Watch checks disk and memory at regular intervals until ctx is done, and logs changes. free returns the free disk
// space.
func (r *Monitor) Watch(ctx context.Context, free func() (int64, error), log *zap.Logger) {
	t := time.NewTicker(lookEvery)
	defer t.Stop()
	var collected time.Time
	memoryWasLow := false
	for {
		r.CheckDisk(free, log)
		r.heap.Store(host.LiveHeap())
		if exceeds(r.heap.Load(), r.MaxHeap) && time.Since(collected) > collectEvery {
			runtime.GC()
			r.heap.Store(host.LiveHeap())
			collected = time.Now()
		}
		if is := r.MemoryLow(); is != memoryWasLow {
			memoryWasLow = is
			if is {
				log.Error("memory is nearly full: writes that add data are rejected with 507, reads and deletes still work; "+
					"delete keys, or give all members more memory",
					zap.Int64("data_bytes", r.Data()),
					zap.Int64("max_data_bytes", r.MaxData()),
					zap.Int64("heap_bytes", r.heap.Load()),
					zap.Int64("max_heap_bytes", r.MaxHeap))
			} else {
				log.Info("memory is no longer low: accepting all writes", zap.Int64("data_bytes", r.Data()))
			}
		}
		select {
		case <-t.C:
		case <-ctx.Done():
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
		log.Error("the disk is nearly full (bytes or inodes; see df and df -i): writes are rejected with 507, "+
			"reads still work, and so do deletes while half of the reserve is free; free some space",
			zap.Int64("free_bytes", n),
			zap.Int64("reserve_bytes", r.DiskReserve))
	case before && !now:
		log.Info("disk space is no longer low: accepting writes", zap.Int64("free_bytes", n))
	}
}
