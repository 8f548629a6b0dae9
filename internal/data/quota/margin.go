package quota

import (
	"errors"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// InMargin reports whether to accept a command even though Check returned err: the data has reached its limit, but the
// command creates no key and keeps the data within kv.UpdateMargin of the limit. There is no margin for disk or heap
// shortages. growth is kv.State.Growth.
func (m *Monitor) InMargin(err error, c *kv.Command, growth func(*kv.Command) kv.Usage) bool {
	if !errors.Is(err, errs.MemoryLow) {
		return false
	}
	if c.Op != kv.OpPut && c.Op != kv.OpTxn {
		return false
	}
	if m.clusterShortage() != api.NoShortage || m.Shortage() != api.NoShortage {
		return false
	}

	more := growth(c)
	beyondMargin := exceeds(m.Data()+more.Bytes-kv.UpdateMargin, m.MaxData())
	return more.Keys == 0 && !beyondMargin
}
