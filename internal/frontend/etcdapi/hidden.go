package etcdapi

import (
	"iter"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// withoutHiddenValues removes the previous entries from replayed events of the compacted revision. As in etcd, a watch
// can start at that revision, but the values that it replaced are compacted.
func withoutHiddenValues(events iter.Seq[*history.Event], hidden int64) iter.Seq[*history.Event] {
	return func(yield func(*history.Event) bool) {
		events(func(e *history.Event) bool {
			if e.Revision <= hidden {
				e.Prev = record.Entry{} // e is the replay's own copy
			}
			return yield(e)
		})
	}
}
