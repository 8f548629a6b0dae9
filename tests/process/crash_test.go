//go:build long

package process

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/http"
	"os"
	"testing"
	"time"

	"pontoon/tests/internal/harness"
)

// After a power failure, members remove an incomplete write from the end of the log, and nothing else.
func TestProcessTornLog(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	l := s.Load(1, 2, 3)
	l.WaitForWrites(100)
	s.KillAll()
	l.Stop()
	appendTornWrite(t, s.DataDir(1), func(sector int) bool { return sector > 0 })  // only the first sector was written
	appendTornWrite(t, s.DataDir(2), func(sector int) bool { return true })        // only the length
	appendTornWrite(t, s.DataDir(3), func(sector int) bool { return sector == 4 }) // a hole
	s.Start(1, 2, 3)
	for _, p := range s.Procs {
		p.WantLog("incomplete write")
	}
	l.Verify()
	l = s.Load(1, 2, 3)
	l.WaitForWrites(50)
	l.Verify()
}

// A member can start after a crash while it created its data directory, or while it waited for its first snapshot.
func TestProcessKillAtStart(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	for i := range 15 {
		p := s.Spawn(1)
		time.Sleep(time.Duration(2*i) * time.Millisecond) // a little later each time
		p.Kill()
	}
	s.Start(1)
	s.Procs[1].Put("my-key", "hello")
	s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/2", s.Peer(2))
	s.Listed = 2
	for i := range 15 {
		p := s.Spawn(2, "--join")
		time.Sleep(time.Duration(5*i) * time.Millisecond) // a little later each time
		p.Kill()
	}
	s.Spawn(2, "--join").WaitReady()
	s.Procs[2].Get("my-key", "hello")
}

// Acknowledged writes survive kill -9 of the leader, and of all members together.
func TestProcessKill(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	l := s.Load(1, 2, 3)
	l.WaitForWrites(50)
	for range 3 {
		leader := s.Leader()
		at := time.Now()
		s.Procs[leader].Kill()
		s.Leader()
		l.WaitForWrites(100)
		l.CheckGap(at, harness.MaxWriteGap)
		s.Start(leader)
	}
	for range 3 {
		l.WaitForWrites(100)
		s.KillAll()
		s.Start(1, 2, 3)
	}
	l.WaitForWrites(100)
	l.Verify()
}

// logEnd returns the offset at which the last record of a log file ends. The length of each record precedes it, and
// records are aligned to 8 bytes.
func logEnd(t *testing.T, path string) (end int64) {
	t.Helper()
	b := []byte(harness.ReadFile(t, path))
	for {
		size := int64(binary.LittleEndian.Uint64(b[end:]) & (1<<56 - 1)) // the highest byte describes the padding
		if size == 0 {
			return end
		}
		end = (end + 8 + size + 7) &^ 7
	}
}

func writeAt(t *testing.T, path string, offset int64, data ...byte) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	harness.Must(t, err)
	_, err = f.WriteAt(data, offset)
	harness.Must(t, errors.Join(err, f.Close()))
}

// appendTornWrite appends a record to a member's log, but leaves out the sectors for which lost returns true. This is
// what a power failure leaves of a write that was not yet acknowledged.
func appendTornWrite(t *testing.T, dataDir string, lost func(sector int) bool) {
	t.Helper()
	path := harness.LastSegment(t, dataDir)
	end := logEnd(t, path)
	// An entry with a wrong checksum.
	record := append([]byte("\x08\x02\x10\x01\x1a\xa0\x1f"), bytes.Repeat([]byte("lost"), 1000)...)
	frame := append(binary.LittleEndian.AppendUint64(nil, uint64(len(record))), record...)
	for i := range frame {
		at := end + int64(i)
		if sector := at/512 - end/512; i >= 8 && lost(int(sector)) {
			frame[i] = 0
		}
	}
	writeAt(t, path, end, frame...)
}
