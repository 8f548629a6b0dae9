package quota

import (
	"testing"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
)

func TestInMargin(t *testing.T) {
	const limit, margin = 100, 4 << 20
	for _, tt := range []struct {
		name       string
		op         kv.Op
		growth     kv.Usage
		data, heap int64
		want       bool
	}{
		{"an update", kv.OpPut, kv.Usage{Bytes: 10}, limit + margin - 10, 0, true},
		{"a transaction", kv.OpTxn, kv.Usage{Bytes: 10}, limit + margin - 10, 0, true},
		{"an update above the margin", kv.OpPut, kv.Usage{Bytes: 11}, limit + margin - 10, 0, false},
		{"a new key", kv.OpPut, kv.Usage{Bytes: 1, Keys: 1}, limit + 1, 0, false},
		{"a new token", kv.OpCreateToken, kv.Usage{}, limit + 1, 0, false},
		{"too large a heap", kv.OpPut, kv.Usage{}, limit + 1, limit + 1, false},
	} {
		r := Monitor{Memory: limit / 3 * 4}
		r.SetMaxData(limit)
		r.SetData(tt.data)
		r.heap.Store(tt.heap)
		c := &kv.Command{Op: tt.op}
		if got := r.InMargin(errs.MemoryLow, c, func(*kv.Command) kv.Usage { return tt.growth }); got != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
	}
}

func TestMarginOfVolumes(t *testing.T) {
	const limit, margin, maxData = 100 << 20, 64 << 20, 300 << 20
	for name, tt := range map[string]struct {
		growth kv.Usage
		data   int64
		want   bool
	}{
		"a new key":                       {kv.Usage{Keys: 1}, limit + 1, false},
		"a larger value":                  {kv.Usage{Bytes: 1}, limit + margin - 1, true},
		"a larger value above the margin": {kv.Usage{Bytes: 1}, limit + margin, false},
		"the same size above the margin":  {kv.Usage{}, 2 * limit, true},
		"above the memory limit":          {kv.Usage{}, 2 * maxData, false},
	} {
		m := Monitor{DiskReserve: 2 * margin}
		m.SetMaxData(maxData)
		m.SetCluster(Cluster{Voters: space.Voters{{StateLimits: space.StateLimits{Volume: limit}}}})
		m.SetData(tt.data)
		got := m.InMargin(m.Check(put), put, func(*kv.Command) kv.Usage { return tt.growth })
		if got != tt.want {
			t.Errorf("%s: InMargin is %v, want %v", name, got, tt.want)
		}
	}
}
