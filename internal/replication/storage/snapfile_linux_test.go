package storage

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/data/kv"
)

// A quota can stop a snapshot although the file system reports enough space. Each attempt writes up to that quota.
func TestPauseAfterUnexpectedlyFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newTestDir(t, t.TempDir())
		header := SnapshotHeader{Index: 5, Term: 1, Members: singleMember()}
		tmp := s.SnapshotPath(header.Index) + ".tmp"
		var pauses []float64
		for range 7 {
			must(t, os.Symlink("/dev/full", tmp))
			start := time.Now()
			for present(tmp) { // a failed attempt deletes it
				time.Sleep(time.Second)
				if _, err := s.WriteSnapshot(header, kv.NewState()); !NoRoom(err) {
					t.Fatalf("WriteSnapshot returned %v, want a full disk", err)
				}
			}
			pauses = append(pauses, time.Since(start).Seconds())
		}
		if want := []float64{1, 2, 4, 8, 16, 30, 30}; !slices.Equal(pauses, want) {
			t.Errorf("the pauses before the attempts are %v s, want %v", pauses, want)
		}

		time.Sleep(maxQuotaPause)
		if _, err := s.WriteSnapshot(header, kv.NewState()); err != nil {
			t.Errorf("after the last pause, WriteSnapshot returned %v, want success", err)
		}
	})
}
