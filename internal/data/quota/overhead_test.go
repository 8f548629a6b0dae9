package quota

import (
	"testing"
	"time"

	"pontoon/internal/base/space"
)

func TestOnlyLastingOverheadCounts(t *testing.T) {
	var meter overheadMeter
	var now time.Time
	// run lets time pass, with a collection each second if the member is busy.
	run := func(seconds, heap, state int64, busy bool) (overhead int64) {
		for i := range seconds {
			now = now.Add(time.Second)
			if !busy {
				i = 0
			}
			overhead = meter.add(now, heap+i, state+i)
		}
		return overhead
	}

	for _, step := range []struct {
		what                 string
		seconds, heap, state int64
		busy                 bool
		want                 int64
	}{
		{"the start", 5, 900, 100, true, 0},
		{"normal use", 20, 500, 400, true, 100},
		{"a burst", 8, 700, 400, true, 100},
		{"no collection after the burst", 100, 707, 400, false, 100},
		{"normal use", 20, 500, 400, true, 100},
		{"no collection after the history was erased", 100, 519, 100, false, 100},
		{"many watches", 20, 600, 400, true, 200},
	} {
		if got := run(step.seconds, step.heap, step.state, step.busy); got != step.want {
			t.Errorf("after %s, the overhead is %d, want %d", step.what, got, step.want)
		}
	}
}

// Overhead takes its memory from the history, but a delete of all keys still fits.
func TestOverheadShortensHistory(t *testing.T) {
	m := Monitor{Memory: 1280 << 20}
	m.SetMaxData(m.Memory.MaxData())
	for overhead, want := range map[int64]int64{0: 640, 128: 640, 192: 576, 900: 520} {
		m.overhead.Store(overhead << 20)
		if got, _ := m.MaxState(space.Unlimited); got != want<<20 {
			t.Errorf("with an overhead of %d MiB, the limit is %d MiB, want %d", overhead, got>>20, want)
		}
	}
}
