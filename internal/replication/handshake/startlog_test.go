package handshake

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

func TestContains(t *testing.T) {
	// Incarnation 10 has written 5 times, 20 has written nothing, and 30 has written 3 times so far.
	h := StartLog{Starts: []Position{{}, {10, 0}, {20, 5}, {30, 5}}, Writes: 8}
	for _, tc := range []struct {
		name     string
		position Position
		want     bool
	}{
		{"nothing", Position{}, true},
		{"the current position", Position{30, 8}, true},
		{"an earlier write of this start", Position{30, 6}, true},
		{"a later write of this start", Position{30, 9}, false},
		{"the end of an earlier start", Position{10, 5}, true},
		{"a lost write whose number was used again", Position{10, 6}, false},
		{"a start without writes", Position{20, 5}, true},
		{"a lost start before the first one", Position{5, 0}, false},
		{"a lost start between two others", Position{25, 5}, false},
		{"a lost start that is higher than the current one", Position{40, 5}, false},
	} {
		if got := h.Contains(tc.position); got != tc.want {
			t.Errorf("%s: Contains(%v) = %v", tc.name, tc.position, got)
		}
	}
}

// A member that restarts very often forgets its oldest starts. That must not look like a rollback to a peer that has
// not heard from it since.
func TestOldStartsAreForgotten(t *testing.T) {
	h, ends := NewStartLog(), []Position{}
	for range maxStarts + 2 {
		h = h.Restart(0, time.UnixMilli(0), 9)
		h.Writes++
		ends = append(ends, h.Position())
	}
	if len(h.Starts) != maxStarts {
		t.Errorf("%d starts are recorded, want %d", len(h.Starts), maxStarts)
	}
	for i, end := range ends {
		lost, isForgotten := Position{end.Incarnation, end.Writes + 1}, i < 2
		if !h.Contains(end) || h.Contains(lost) != isForgotten {
			t.Fatalf("start %d: contains its end: %v; one more write: %v", i, h.Contains(end), h.Contains(lost))
		}
	}
}

func TestRestart(t *testing.T) {
	for _, tc := range []struct {
		name         string
		seen, random uint64
		now          time.Time
		want         uint64
	}{
		{"the clock is ahead", 7, 3, time.UnixMilli(1000), 1003},
		{"the data is ahead", 2000, 3, time.UnixMilli(1000), 2004},
		{"the start log is ahead", 0, 0, time.UnixMilli(2), 6},
		{"the random number is large", 0, 1<<16 + 3, time.UnixMilli(1000), 1003},
	} {
		starts := []Position{{}, {5, 0}, {}} // Restart must not append to the slice that it was given
		got := StartLog{starts[:2], 4}.Restart(tc.seen, tc.now, tc.random)
		want := []Position{{}, {5, 0}, {tc.want, 4}}
		if !slices.Equal(got.Starts, want) || got.Writes != 4 || starts[2] != (Position{}) {
			t.Errorf("%s: %v, want incarnation %d; the old starts are %v", tc.name, got, tc.want, starts)
		}
	}
}

// No two starts have the same incarnation, even if the disk is rolled back between them, and the clock always shows the
// same time after a boot.
func TestIncarnationsAreUnique(t *testing.T) {
	boot := time.Date(2024, 1, 1, 0, 0, 20, 0, time.UTC)
	rnd := rand.New(rand.NewPCG(1, 2))
	image := NewStartLog().Restart(0, boot, 0)
	used := map[uint64]bool{image.Position().Incarnation: true}
	for range 100 {
		h := image
		for range 3 {
			h = h.Restart(0, boot, rnd.Uint64())
			next := h.Position().Incarnation
			if used[next] {
				t.Fatalf("%d was used before", next)
			}
			used[next] = true
		}
	}
}

// A clock that shows an impossible time is ignored: other members would reject the writes of this one.
func TestIncarnationOfWrongClock(t *testing.T) {
	for _, now := range []time.Time{time.Unix(-1, 0), time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)} {
		if next := (StartLog{Starts: []Position{{5, 0}}}).Restart(7, now, 3).Position().Incarnation; next != 11 {
			t.Errorf("%v: incarnation %d", now, next)
		}
	}
}
