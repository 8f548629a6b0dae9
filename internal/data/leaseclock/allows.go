package leaseclock

import "pontoon/internal/data/kv"

// Allows reports whether a batch from a log entry of this term may be applied: an advance counts only in the term in
// which it was proposed. All members decide this in the same way.
func Allows(b *kv.Batch, term uint64) bool {
	for i := range b.Commands {
		c := &b.Commands[i]
		if c.Op == kv.OpAdvanceClock && c.Advance.Term != term {
			return false
		}
	}
	return true
}
