package quota

import "time"

// A burst of requests must not shorten the history. So memory counts as overhead only if it stays in use for this long,
// and during this many garbage collections.
const (
	overheadWindow      = 10 * time.Second
	overheadCollections = 3
)

// overheadMeter measures the memory that a member needs in addition to its data and history: for the log, connections,
// watches, and the allocator's rounding, which adds as much as 25% for some value sizes.
type overheadMeter struct {
	samples []overheadSample // one for each collection, oldest first
}

type overheadSample struct {
	at             time.Time
	heap, overhead int64
}

// add takes the live heap and the size of data and history, and returns the lasting overhead. All are in bytes.
func (o *overheadMeter) add(now time.Time, heap, state int64) int64 {
	if len(o.samples) == 0 {
		o.samples = []overheadSample{{at: now}}
	}
	if heap != o.samples[len(o.samples)-1].heap { // the live heap changes only at a collection
		o.samples = append(o.samples, overheadSample{now, heap, heap - state})
		for len(o.samples) > overheadCollections && now.Sub(o.samples[1].at) >= overheadWindow {
			o.samples = o.samples[1:]
		}
	}

	least := o.samples[0].overhead
	for _, s := range o.samples {
		least = min(least, s.overhead)
	}
	return least
}
