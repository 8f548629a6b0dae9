package storage

import (
	"errors"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/testing/disktest"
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
				if _, err := s.WriteSnapshot(header, kv.NewState()); !NoRoom(err) || !errors.Is(err, ErrDisk) {
					t.Fatalf("WriteSnapshot returned %v, want ErrDisk for a full disk", err)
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

// The size of a snapshot is only an estimate, so the member tries to write a snapshot even if it does not seem to fit,
// and retries after a pause.
func TestPauseAfterFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer func() { statfs = syscall.Statfs }()
		statfs = func(_ string, st *syscall.Statfs_t) error {
			*st = syscall.Statfs_t{Frsize: 4096, Blocks: 1000} // none are available
			return nil
		}
		s := &Store{Dir: t.TempDir()}
		must(t, makeDir(s.SnapshotDir()))
		header := SnapshotHeader{Index: 5, Term: 1, Members: singleMember()}
		state := stateAt(4)
		disktest.Apply(t, state, entry(5, 1))

		must(t, os.Symlink("/dev/full", s.SnapshotPath(5)+".tmp")) // only the first attempt fills the disk
		start := time.Now()
		for _, x := range []struct {
			at   time.Duration
			want error
		}{{0, syscall.ENOSPC}, {noRoomPause - time.Second, syscall.ENOSPC}, {noRoomPause, nil}} {
			time.Sleep(x.at - time.Since(start))
			if _, err := s.WriteSnapshot(header, state); !errors.Is(err, x.want) {
				t.Errorf("after %v, WriteSnapshot returned %v, want %v", x.at, err, x.want)
			}
		}
	})
}
