package process

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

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

// damageLog flips a bit in the middle of a member's log, in a value that the test wrote. repair flips it back.
func damageLog(t *testing.T, dataDir string) (repair func()) {
	t.Helper()
	path := harness.LastSegment(t, dataDir)
	log := []byte(harness.ReadFile(t, path))
	values := regexp.MustCompile("value of").FindAllIndex(log, -1)
	if len(values) < 10 {
		t.Fatalf("only %d values in %s", len(values), path)
	}
	at := values[len(values)/2][0]
	writeAt(t, path, int64(at), log[at]^4)
	return func() { writeAt(t, path, int64(at), log[at]) }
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

// A disk failure ends the process with exit code 3. After a restart, all acknowledged writes are there.
func TestProcessDiskFailure(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1, "--snapshot-entries", "20")
	snaps := filepath.Join(s.DataDir(1), "snap")
	harness.Must(t, os.Rename(snaps, snaps+".away"))
	acked := 0
	poll.Until(t, "the member to exit", func() bool {
		if s.Procs[1].Returns(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/key-%d", acked), "value") {
			acked++
		}
		return !s.Procs[1].Running()
	})
	s.Procs[1].WantFailure(3, "the disk failed")
	harness.Must(t, os.Rename(snaps+".away", snaps))
	s.Start(1)
	for i := range acked {
		s.Procs[1].Get(fmt.Sprintf("key-%d", i), "value")
	}
	t.Logf("all %d acknowledged writes are there", acked)
}

// With less free disk space than --disk-reserve, a member rejects writes, still serves reads, and reports the problem.
func TestProcessDiskLow(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Procs[1].Put("my-key", "hello")
	s.Procs[1].Stop()
	s.Spawn(1, "--disk-reserve", "1000000GiB")
	s.Procs[1].WaitForStatus(http.StatusOK, http.MethodGet, "/my-key", "")
	s.Procs[1].Want(http.StatusInsufficientStorage, http.MethodPut, "/my-key", "more")
	s.Procs[1].Get("my-key", "hello")
	checks := s.Procs[1].Want(http.StatusOK, http.MethodGet, "/readyz?verbose", "").Body
	if !strings.Contains(checks, "[!]space for writes: the disk of this member is nearly full") {
		t.Errorf("/readyz: %s", checks)
	}
	isSlow := func(problem string) bool { return strings.HasPrefix(problem, "the disk is slow") } // true on a busy machine
	problems := slices.DeleteFunc(s.Procs[1].Status().Problems, isSlow)
	if len(problems) != 1 || !strings.Contains(problems[0], "free some space") {
		t.Errorf("/v1/status has the problems %q", problems)
	}
	s.Procs[1].Stop()
}

// The server and pontoon recover refuse a data directory without a format number, and say how to keep its data.
func TestOlderDataDirectory(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Procs[1].Stop()
	harness.Must(t, os.Remove(filepath.Join(s.DataDir(1), "format")))
	s.Spawn(1).WantFailure(1, "pontoon restore")
	harness.Launch(t, s.Dir, nil, "recover", "--data-dir", s.DataDir(1)).WantFailure(1, "pontoon restore")
}

// Backups are the way from one format of the data directory to the next, so those of all earlier versions stay
// readable. Never change the files in testdata/backups; add one when the format of backups changes.
func TestOlderBackups(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/backups/*.ndjson")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no backups: %v", err)
	}
	for _, file := range files {
		file, err := filepath.Abs(file)
		harness.Must(t, err)
		s := harness.StartCluster(t, 1)
		s.Output("verify", file)
		s.Output("restore", file, "--endpoints", s.Procs[1].URL)
		for key, want := range map[string]string{"text": "two", "binary": "\x00\xff", "empty": ""} {
			s.Procs[1].Get(key, want)
		}
	}
}
