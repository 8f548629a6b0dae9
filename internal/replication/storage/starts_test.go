package storage

import (
	"math/rand/v2"
	"os"
	"testing"
	"time"
)

// No two starts have the same incarnation, even if the disk is rolled back between them, and the clock always shows the
// same time after a boot.
func TestIncarnationsAreUnique(t *testing.T) {
	boot := time.Date(2024, 1, 1, 0, 0, 20, 0, time.UTC)
	rnd, seen := rand.New(rand.NewPCG(1, 2)), map[uint64]bool{}
	image := Starts{}.Add(uint64(boot.UnixMilli()))
	for range 100 {
		starts := image
		for range 3 {
			next := starts.Next(0, boot, rnd.Uint64())
			if starts.Know(next) || seen[next] {
				t.Fatalf("%d was used before", next)
			}
			seen[next] = true
			starts = starts.Add(next)
		}
	}
}

// A clock that shows an impossible time is ignored: other members would reject the writes of this one.
func TestIncarnationOfWrongClock(t *testing.T) {
	for _, now := range []time.Time{time.Unix(-1, 0), time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)} {
		if next := (Starts{5}).Next(7, now, 3); next != 11 {
			t.Errorf("%v: incarnation %d", now, next)
		}
	}
}

// The data directory records the latest starts. If an operator replaces the latest one, all starts
// up to that one count as known.
func TestStartsAreRecorded(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	var all Starts
	for range 3 {
		next, err := d.NextIncarnation(0)
		must(t, err)
		all = append(all, next)
	}
	starts, err := d.readStarts()
	if err != nil || !starts.Know(all[0]) || !starts.Know(all[2]) || starts.Know(all[2]-1) || starts.Know(all[2]+1) {
		t.Errorf("%v, %v; want %v", starts, err, all)
	}
	must(t, os.WriteFile(d.incarnationPath(), []byte(addChecksum("9000000000000000000")), 0o600))
	if starts, err := d.readStarts(); err != nil || !starts.Know(all[2]+1) || starts.Last() != 9000000000000000000 {
		t.Errorf("after the replacement: %v, %v", starts, err)
	}
	if n := len(make(Starts, maxStarts).Add(1)); n != maxStarts {
		t.Errorf("%d starts are recorded", n)
	}
}
