// Package quota keeps a member within its disk space and memory.
//
// Monitor decides which commands a member accepts while either is nearly full. It rejects commands that add data
// (kv.Command.Grows), with an error that says whether other members would accept them. Commands that free space are
// accepted, but even a delete needs space in the log, so their total size is limited while the disk is full. Writes
// resume automatically when there is enough space.
//
// To make rejections rare, Retention limits the history, and DiskPlanner limits old files and backups. Package space
// calculates the room for each of them.
package quota

import (
	"cmp"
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
	"pontoon/internal/base/logging"
	"pontoon/internal/base/space"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
)

// Monitor tracks the usage of disk and memory, in bytes. Watch keeps it up to date.
type Monitor struct {
	DiskReserve int64 // disk space that must stay free
	Memory      space.Memory

	maxData      atomic.Int64 // memory limit for the data; zero means no limit
	maxOnVolumes atomic.Int64 // see space.Voters.MaxDataOnVolumes; zero means no limit
	data         atomic.Int64 // memory used by the data (kv.State.Memory)
	history      atomic.Int64 // memory used by the history (history.History.Bytes)
	heap         atomic.Int64 // live heap
	overhead     atomic.Int64 // see overheadMeter
	free         atomic.Int64 // free disk space
	disk         wait.Value[api.Shortage]
	cluster      wait.Value[Cluster]

	stateLimits wait.Value[space.StateLimits] // set by DiskPlanner

	deletes, renewals atomic.Int64 // bytes of commands checked since the disks became full
}

// Cluster summarizes the voters' free space. The zero value is correct for a single member.
type Cluster struct {
	Shortage        api.Shortage // no majority of the voters has more space than this
	OthersHaveSpace bool         // a majority of the voters has space, not counting this member
	Voters          space.Voters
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
func (m *Monitor) Shortage() api.Shortage {
	disk := m.disk.Load()
	if disk == api.NoShortage && exceeds(m.heap.Load(), m.Memory.MaxHeap()) {
		return api.MemoryLow
	}
	return disk
}

// SetCluster records the voters' free space.
func (m *Monitor) SetCluster(c Cluster) {
	m.cluster.Store(c)
	m.maxOnVolumes.Store(c.Voters.MaxDataOnVolumes(space.Reserve(m.DiskReserve)))
}

// clusterShortage returns what the cluster is low on. If the majority depends on this member, the member's own shortage
// counts immediately, before the next poll. However, the result is DiskFull only if SetCluster has reported it, because
// the lease clock does not stop until then.
func (m *Monitor) clusterShortage() api.Shortage {
	c := m.cluster.Load()
	own := m.Shortage()
	if own == api.DiskFull {
		own = api.DiskLow
	}
	if c.OthersHaveSpace || CompareShortages(own, c.Shortage) <= 0 {
		return c.Shortage
	}
	return own
}

// Full reports whether the whole cluster rejects commands that add data.
func (m *Monitor) Full() bool {
	return m.clusterShortage() != api.NoShortage || exceeds(m.data.Load(), m.maxData.Load()) || m.VolumeTooSmall()
}

// Check returns an error if a command must not be proposed now: errs.DiskLow, errs.MemoryLow or errs.VolumeTooSmall if
// the cluster is full, and errs.MemberFull if only this member is.
func (m *Monitor) Check(c *kv.Command) error {
	cluster := m.clusterShortage()
	hasUsedAllowance := m.deletes.Load() != 0 || m.renewals.Load() != 0
	if cluster != api.DiskFull && hasUsedAllowance {
		m.deletes.Store(0)
		m.renewals.Store(0)
	}

	switch {
	case cluster == api.DiskFull:
		return m.checkWhileFull(c)
	case !c.Grows():
		return nil
	case cluster == api.DiskLow:
		return errs.DiskLow
	case exceeds(m.data.Load(), m.maxData.Load()):
		return fmt.Errorf("%w: the data uses %d MiB; the limit is %d MiB",
			errs.MemoryLow, m.data.Load()>>20, m.maxData.Load()>>20)
	case m.VolumeTooSmall():
		return m.volumeError()
	case cluster == api.MemoryLow:
		return fmt.Errorf("%w; this one uses %d of %d MiB, including requests in progress",
			errs.HeapLow, m.heap.Load()>>20, m.Memory.MaxHeap()>>20)
	case m.Shortage() != api.NoShortage && c.Op != kv.OpKeepAlive:
		if m.DiskLow() {
			return errs.LimitDisk.Wrap(errs.MemberFull)
		}
		return errs.MemberFull
	}
	return nil
}

// checkWhileFull is Check for a cluster whose disks are full. Renewals have their own limit, so that they leave space
// for deletes. Most renewals need no log entry. A rejected renewal does not cause the lease to expire, because the
// lease clock is stopped.
func (m *Monitor) checkWhileFull(c *kv.Command) error {
	if c.Grows() {
		return errs.DiskLow
	}
	if c.Op == kv.OpLimitHistory { // without it, the deletes would free no space
		return nil
	}

	used := &m.deletes
	most := int64(maxDeleteBytes)
	if c.Op == kv.OpKeepAlive {
		used = &m.renewals
		most = maxRenewalBytes
	}

	size := int64(len(kv.AppendCommand(nil, c))) + entryOverhead
	if used.Add(size) > most {
		return fmt.Errorf("%w, and the log has no space left even for deletes and renewals", errs.DiskLow)
	}
	return nil
}

// Problem returns an error that tells operators how to free disk space or memory, or nil if neither is low.
func (m *Monitor) Problem() error {
	switch {
	case m.DiskLow():
		return errors.New("the disk of this member is nearly full (bytes or inodes; see df and df -i); free some space")
	case m.MemoryLow():
		return fmt.Errorf("%w, and writes that add data are rejected; delete keys, or give all members more memory and restart them",
			errs.MemoryLow)
	case m.VolumeTooSmall():
		return fmt.Errorf("%w; delete keys, or enlarge the volumes", m.volumeError())
	}
	return nil
}

// VolumeTooSmall reports whether commands that add data are rejected because no majority of the volumes has room.
func (m *Monitor) VolumeTooSmall() bool { return exceeds(m.Data(), m.maxOnVolumes.Load()) }

func (m *Monitor) volumeError() error {
	return fmt.Errorf("%w: the data uses %d MiB; the limit is %d MiB",
		errs.VolumeTooSmall, m.Data()>>20, m.maxOnVolumes.Load()>>20)
}

func exceeds(n, limit int64) bool { return limit > 0 && n > limit }

// MemoryLow reports whether commands that add data are rejected because memory is low.
func (m *Monitor) MemoryLow() bool {
	return exceeds(m.data.Load(), m.maxData.Load()) || exceeds(m.heap.Load(), m.Memory.MaxHeap())
}

// DiskLow reports whether this member's disk space is low.
func (m *Monitor) DiskLow() bool { return m.disk.Load() != api.NoShortage }

// DiskFree returns the free disk space when it was last checked.
func (m *Monitor) DiskFree() int64 { return m.free.Load() }

// MaxData returns the memory limit for the data, which is the lowest limit of any voter. Zero means no limit.
func (m *Monitor) MaxData() int64 { return m.maxData.Load() }

// SetMaxData changes the limit that MaxData returns.
func (m *Monitor) SetMaxData(n int64) { m.maxData.Store(n) }

// StateLimits returns how much data and history this member's disk has room for.
func (m *Monitor) StateLimits() space.StateLimits { return m.stateLimits.Load() }

// MaxState returns the cluster's limit for data and history together, and the resource that determines it:
// api.MemoryLow or api.DiskLow. current is the limit that is in effect.
func (m *Monitor) MaxState(current int64) (int64, api.Shortage) {
	voters := m.cluster.Load().Voters
	memory := m.maxStateInMemory(voters, current)
	disk := voters.MaxStateOnDisks(space.Reserve(m.DiskReserve), m.Data(), current)
	if disk < memory {
		return disk, api.DiskLow
	}
	return memory, api.MemoryLow
}

// maxStateInMemory returns the size of the state that fits in the memory of every voter. However, a minority that
// cannot hold even the data cannot lower the current limit, because writes would be rejected anyway.
func (m *Monitor) maxStateInMemory(voters space.Voters, current int64) int64 {
	overhead := m.overhead.Load()
	fitsAllVoters := m.Memory.MaxState(m.MaxData(), overhead)
	maxDataWithoutMinority := cmp.Or(voters.MaxDataWithoutMinority(m.Data()), m.MaxData())
	fitsWithoutMinority := m.Memory.MaxState(maxDataWithoutMinority, overhead)

	// The limit rises only to what fits on all voters, including such a minority.
	raised := max(current, fitsAllVoters)
	// It falls only as far as the other voters require.
	return min(raised, fitsWithoutMinority)
}

// maxRecentHistory returns space.Memory.MaxRecentHistory, unless this member is in a minority that cannot hold the data.
func (m *Monitor) maxRecentHistory() int64 {
	data := m.Data()
	exceedsOwnMemory := exceeds(data, m.MaxData()) && exceeds(data, m.Memory.MaxData())
	if exceedsOwnMemory && data <= m.cluster.Load().Voters.MaxDataWithoutMinority(data) {
		return space.Unlimited
	}
	return m.Memory.MaxRecentHistory()
}

// Data returns the memory used by the data.
func (m *Monitor) Data() int64 { return m.data.Load() }

// SetData must be called after each change of the data.
func (m *Monitor) SetData(n int64) { m.data.Store(n) }

// SetHistory must be called after each change of the history.
func (m *Monitor) SetHistory(n int64) { m.history.Store(n) }

// SetDisk records the free disk space. Once disk space is low, it stays low until space.Reserve.Resume is free.
func (m *Monitor) SetDisk(free int64) {
	m.free.Store(free)
	stillLow := m.DiskLow() && free < space.Reserve(m.DiskReserve).Resume()
	switch {
	case free < m.DiskReserve/2:
		m.disk.Store(api.DiskFull)
	case free < m.DiskReserve || stillLow:
		m.disk.Store(api.DiskLow)
	default:
		m.disk.Store(api.NoShortage)
	}
}

const (
	checkEvery = 250 * time.Millisecond
	// While memory is low, Watch runs the garbage collector to detect freed memory. The pause between collections
	// doubles up to this limit. It starts short because aborting slow requests often ends a shortage at once.
	collectEvery = 10 * time.Second
)

// Watch checks disk and memory at regular intervals until ctx is done, and logs changes. free returns the free disk
// space.
func (m *Monitor) Watch(ctx context.Context, free func() (int64, error), log *zap.Logger) {
	var collected time.Time
	var meter overheadMeter
	memoryWasLow := false
	volumeWasTooSmall := false
	pause := checkEvery
	for {
		m.CheckDisk(free, log)

		// LiveHeap can be too high, so writes are rejected only if MeasureHeap confirms it.
		if heap := host.LiveHeap(); !exceeds(heap, m.Memory.MaxHeap()) {
			m.heap.Store(heap)
		} else if time.Since(collected) >= pause {
			m.heap.Store(host.MeasureHeap())
			collected = time.Now()
			pause = min(2*pause, collectEvery)
		}
		if !exceeds(m.heap.Load(), m.Memory.MaxHeap()) {
			pause = checkEvery
		}
		m.overhead.Store(meter.add(time.Now(), m.heap.Load(), m.data.Load()+m.history.Load()))

		if low := m.MemoryLow(); low != memoryWasLow {
			memoryWasLow = low
			if low {
				log.Error("memory is nearly full: rejecting writes that add data; "+
					"delete keys, or give all members more memory and restart them",
					zap.Int64("data_bytes", m.Data()),
					zap.Int64("max_data_bytes", m.MaxData()),
					zap.Int64("heap_bytes", m.heap.Load()),
					zap.Int64("max_heap_bytes", m.Memory.MaxHeap()))
			} else {
				log.Info("memory is no longer low: accepting all writes", zap.Int64("data_bytes", m.Data()))
			}
		}
		if tooSmall := m.VolumeTooSmall(); tooSmall != volumeWasTooSmall {
			volumeWasTooSmall = tooSmall
			m.logVolume(tooSmall, log)
		}
		if wait.Sleep(ctx, checkEvery) != nil {
			return
		}
	}
}

func (m *Monitor) logVolume(tooSmall bool, log *zap.Logger) {
	if !tooSmall {
		log.Info("the volumes have room for more data again", zap.Int64("data_bytes", m.Data()))
		return
	}
	log.Error("the volume is too small for more data: rejecting writes that add data; delete keys, or enlarge the volumes",
		zap.Int64("data_bytes", m.Data()),
		zap.Int64("limit_bytes", m.maxOnVolumes.Load()))
}

const (
	minReclaim = 4 << 20          // a smaller amount is not worth a garbage collection
	maxReclaim = 30 * time.Second // a slow backup must not keep a member from catching up
)

// Reclaim frees the memory of data that was dropped, so that the new data can reuse it. Clones may still hold the old
// data: those of a snapshot that is being written, a scrub, a backup or an export. If they do, and a second copy would
// not fit, Reclaim waits for them, until maxReclaim has passed or stop is closed.
func (m *Monitor) Reclaim(stop <-chan struct{}, log *zap.Logger) {
	start := time.Now()
	size := m.data.Load() + m.history.Load()
	if size < minReclaim {
		return
	}

	for {
		runtime.GC()
		live := host.LiveHeap()
		freed := live < size/2
		bothFit := !exceeds(live+size, m.Memory.MaxHeap())
		if freed || bothFit {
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

var diskCheckTask = logging.Task{
	Name:    "disk space check",
	Message: "could not determine the free disk space; the disk may fill up unnoticed",
	Hint:    "check that the data directory exists and is mounted",
}

// CheckDisk checks the free disk space once, and logs whether it has become low or is no longer low.
func (m *Monitor) CheckDisk(free func() (int64, error), log *zap.Logger) {
	n, err := free()
	diskCheckTask.Report(log, err)
	if err != nil {
		return
	}

	wasLow := m.DiskLow()
	m.SetDisk(n)
	isLow := m.DiskLow()
	switch {
	case isLow && !wasLow:
		log.Error("the disk is nearly full (bytes or inodes; see df and df -i): rejecting writes that add data; free some space",
			zap.Int64("free_bytes", n),
			zap.Int64("reserve_bytes", m.DiskReserve))
	case wasLow && !isLow:
		log.Info("disk space is no longer low: accepting writes", zap.Int64("free_bytes", n))
	}
}
