package host

import (
	"runtime"
	"testing"
)

func TestUseTwoProcessors(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, x := range []struct {
		variable     string
		before, want int
	}{
		{variable: "", before: 1, want: 2},
		{variable: "", before: 8, want: 8},
		{variable: "1", before: 1, want: 1},
	} {
		t.Setenv("GOMAXPROCS", x.variable)
		runtime.GOMAXPROCS(x.before)
		UseTwoProcessors()
		if got := runtime.GOMAXPROCS(0); got != x.want {
			t.Errorf("with GOMAXPROCS=%q, %d processors become %d, want %d", x.variable, x.before, got, x.want)
		}
	}
}
