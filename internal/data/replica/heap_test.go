package replica

import (
	"errors"
	"io"
	"runtime"
	"testing"
	"time"

	"pontoon/internal/base/errs"
)

func TestStopIfHeapExceeds(t *testing.T) {
	runtime.GC() // measures the live heap
	for maxHeap, want := range map[int64]error{0: io.EOF, 1: errs.HistoryTooLarge, 1 << 50: io.EOF} {
		stop := StopIfHeapExceeds(maxHeap, func() error { return io.EOF })
		time.Sleep(heapCheckInterval) // shorter reads are not checked
		if err := stop(); !errors.Is(err, want) {
			t.Errorf("with a limit of %d bytes, got %v, want %v", maxHeap, err, want)
		}
	}
}
