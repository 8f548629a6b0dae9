package backup

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// An idle member does not list its backups again and again, but notices at once when one is added or deleted.
func TestUsageListsOnlyAfterChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := onDisk(t)
		writeSparse(t, s.Dir)
		s.Locate()
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		expect := func(when string, wantOlder int64) {
			t.Helper()
			if got := s.Usage(t.Context()).Older; got != wantOlder {
				t.Fatalf("%s, the older backups have %d MiB, want %d", when, got/mib, wantOlder/mib)
			}
		}
		oldest := filepath.Join(s.Dir, named(1, "000000"))
		must(os.Chtimes(s.Dir, time.Time{}, time.Unix(1e9, 0))) // so that a later change has another time
		expect("at first", 200*mib)

		// Only a listing can find a new size, because it does not change the directory.
		must(os.Truncate(oldest, 50*mib))
		time.Sleep(timeResolution) // simulated
		expect("while the directory's time may hide a change", 150*mib)
		must(os.Truncate(oldest, 10*mib))
		time.Sleep(interval - time.Second)
		expect("without another listing", 150*mib)
		time.Sleep(time.Second)
		expect("after an interval", 110*mib)

		must(os.Remove(oldest))
		expect("after a deletion", 100*mib)
	})
}
