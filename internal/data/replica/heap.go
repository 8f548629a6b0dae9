package replica

import (
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/host"
)

// heapCheckInterval is short enough that a read adds only a few megabytes between two checks. Most reads end earlier.
const heapCheckInterval = 20 * time.Millisecond

// StopIfHeapExceeds extends the function that a read of the history calls regularly. Such a read needs memory for each
// changed key, in small steps, and does not know the total in advance. So it fails with errs.HistoryTooLarge once the
// live heap exceeds maxHeap bytes. Zero means no limit.
func StopIfHeapExceeds(maxHeap int64, stop func() error) func() error {
	checked := time.Now()
	return func() error {
		if maxHeap == 0 || time.Since(checked) < heapCheckInterval {
			return stop()
		}
		if host.LiveHeapExceeds(maxHeap) {
			return errs.HistoryTooLarge
		}
		checked = time.Now()
		return stop()
	}
}
