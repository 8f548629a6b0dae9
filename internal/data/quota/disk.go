package quota

import (
	"context"
	"slices"
	"time"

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

	capacities []int64 // the latest results of space.Disk.Capacity, oldest first
}

// capacitySamples is the number of measurements whose median is the usual capacity.
const capacitySamples = int(6 * time.Second / lookEvery)

// MakeRoom frees what no longer fits on the disk, and returns the free space after that, in bytes. Monitor gets the
// free space from it, so that backups are gone before a write would be rejected because of them.
func (p *DiskPlanner) MakeRoom(ctx context.Context) (free int64, err error) {
	disk, err := p.measure(ctx)
	if err != nil {
		return 0, err
	}

	plan := disk.Plan()
	// Dropping history cannot be undone, so it needs several measurements.
	if plan.Limits.Disk > 0 && len(p.capacities) < capacitySamples/2 {
		plan.Limits.Disk = plan.Limits.Volume
	}
	p.Monitor.stateLimits.Store(plan.Limits)
	if plan.WriteSnapshot {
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
