package quota

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/space"
	"pontoon/internal/data/replica"
)

// Backups are a member's scheduled backups.
type Backups interface {
	// Usage measures the backups on the data's disk.
	Usage(ctx context.Context) space.Backups
	// Follow deletes the backups that the plan has no room for, and remembers whether the next one fits.
	Follow(ctx context.Context, plan space.Plan)
}

// DiskPlanner measures a member's disk, and carries out the plan of package space. Only one goroutine may use it.
type DiskPlanner struct {
	Monitor         *Monitor
	Data            *replica.Replica
	Files           func() (space.Files, error)
	Backups         Backups // nil if they are turned off
	RequestSnapshot func()  // must not wait
	Names           flagname.Style
	Log             *zap.Logger

	capacities []int64 // the latest results of space.Disk.Capacity, oldest first
	snapshots  snapshotBackoff
}

// snapshotBackoff keeps a member from writing one snapshot after another if they free nothing, for example because a
// log file cannot be deleted. It counts measurements, which are checkEvery apart.
type snapshotBackoff struct {
	oldFiles int64 // space.Disk.OldFiles when the pauses began
	pause    int   // measurements between requests
	left     int   // measurements left in the current pause
}

const (
	maxSnapshotPause = int(time.Minute / checkEvery)
	minFilesChange   = 4 << 20 // bytes; smaller changes in the old files do not show that a snapshot would help
)

// allows reports whether to request a snapshot now. due is space.Plan.WriteSnapshot. The pause doubles with each
// request, and ends as soon as the old files grow or shrink. So it never delays a member whose log is filling the disk.
func (b *snapshotBackoff) allows(due bool, oldFiles int64) bool {
	if change := oldFiles - b.oldFiles; max(change, -change) >= minFilesChange {
		*b = snapshotBackoff{oldFiles: oldFiles}
	}
	if !due {
		return false
	}
	if b.left > 0 {
		b.left--
		return false
	}
	b.pause = min(max(2*b.pause, 1), maxSnapshotPause)
	b.left = b.pause
	return true
}

// capacitySamples is the number of measurements whose median is the usual capacity.
const capacitySamples = int(6 * time.Second / checkEvery)

// MakeRoom frees what no longer fits on the disk, and returns the free space after that, in bytes. Monitor gets the
// free space from it, so that backups are gone before a write would be rejected because of them.
func (p *DiskPlanner) MakeRoom(ctx context.Context) (free int64, err error) {
	disk, err := p.measure(ctx)
	if err != nil {
		return 0, err
	}

	volumeTask(p.Names).Report(p.Log, checkVolume(disk))

	plan := disk.Plan()
	// Dropping history cannot be undone, so it needs several measurements.
	if plan.Limits.Disk > 0 && len(p.capacities) < capacitySamples/2 {
		plan.Limits.Disk = plan.Limits.Volume
	}
	p.Monitor.stateLimits.Store(plan.Limits)
	if p.snapshots.allows(plan.WriteSnapshot, disk.OldFiles()) {
		p.RequestSnapshot()
	}
	if p.Backups != nil {
		p.Backups.Follow(ctx, plan)
	}

	if plan.DeleteBackups > 0 {
		disk.Files, err = p.Files()
	}
	return disk.Free, err
}

func volumeTask(names flagname.Style) logging.Task {
	return logging.Task{
		Name:    "volume size",
		Message: "the volume is too small for the disk reserve and the log, so writes are failing or will fail",
		Hint:    "enlarge the volume, or lower " + names.Flag("disk-reserve"),
	}
}

// checkVolume returns an error if the volume is too small, however much space is freed. Some network file systems
// report no size.
func checkVolume(disk space.Disk) error {
	least := disk.Reserve.MinVolume()
	if disk.Reserve == 0 || disk.Size == 0 || disk.Size >= least {
		return nil
	}
	return fmt.Errorf("it has %d MiB, but needs at least %d MiB with a reserve of %d MiB",
		disk.Size>>20, least>>20+1, disk.Reserve>>20)
}

func (p *DiskPlanner) measure(ctx context.Context) (disk space.Disk, err error) {
	data := p.Data.Summary()
	disk = space.Disk{
		Reserve:  space.Reserve(p.Monitor.DiskReserve),
		Low:      p.Monitor.DiskLow(),
		Data:     data.Memory,
		PeakData: data.PeakMemory,
		History:  data.History.Bytes,
	}
	if p.Backups != nil {
		disk.Backups = p.Backups.Usage(ctx)
	}
	disk.Files, err = p.Files()
	if err != nil {
		return disk, err
	}

	p.capacities = append(p.capacities, disk.Capacity())
	if len(p.capacities) > capacitySamples {
		p.capacities = p.capacities[1:]
	}
	sorted := slices.Sorted(slices.Values(p.capacities))
	disk.UsualCapacity = sorted[len(sorted)/2]
	return disk, nil
}
