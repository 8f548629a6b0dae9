package quota

import (
	"errors"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// InMargin reports whether to accept a command even though Check returned err: the data has reached its limit for the
// memory or the volumes, but the command creates no key and keeps the data within a margin above that limit. There
// is no margin for disk or heap shortages. growth is kv.State.Growth.
func (m *Monitor) InMargin(err error, c *kv.Command, growth func(*kv.Command) kv.Usage) bool {
	if !errors.Is(err, errs.MemoryLow) && !errors.Is(err, errs.VolumeTooSmall) {
		return false
	}
	if c.Op != kv.OpPut && c.Op != kv.OpTxn && c.Op != kv.OpPlannedTxn {
		return false
	}
	if m.clusterShortage() != api.NoShortage || m.Shortage() != api.NoShortage {
		return false
	}

	more := growth(c)
	size := m.Data() + more.Bytes
	if more.Keys > 0 || exceeds(size-kv.UpdateMargin, m.MaxData()) {
		return false
	}

	// Snapshots may use the reserve, so the old and the new one can each grow by half of it. The data can be even further
	// above the limit, for example after a move to smaller volumes, but that is no reason to reject an update that adds
	// nothing.
	return more.Bytes <= 0 || !exceeds(size-m.DiskReserve/2, m.maxOnVolumes.Load())
}
