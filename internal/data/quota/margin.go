package quota

import "pontoon/internal/data/kv"

// InMargin reports whether a command is accepted although the data has reached its limit: it creates no key, and leaves
// the data within kv.UpdateMargin of the limit. The limit of the heap has no margin. growth is kv.State.Growth.
func (r *Monitor) InMargin(c *kv.Command, growth func(*kv.Command) kv.Usage) bool {
	if c.Op != kv.OpPut && c.Op != kv.OpTxn || exceeds(r.heap.Load(), r.MaxHeap) {
		return false
	}
	more := growth(c)
	return more.Keys == 0 && !exceeds(r.Data()+more.Bytes-kv.UpdateMargin, r.MaxData())
}
