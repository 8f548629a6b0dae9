package tests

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
	"sync"
	"testing"
	"time"
)

// logEnd returns the offset at which the last record of a log file ends. The length of each record precedes it, and
// records are aligned to 8 bytes.
func logEnd(t *testing.T, path string) (end int64) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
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
	path := lastSegment(t, dataDir)
	log, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	values := regexp.MustCompile("value of").FindAllIndex(log, -1)
	if len(values) < 10 {
		t.Fatalf("only %d values in %s", len(values), path)
	}
	at := values[len(values)/2][0]
	write := func(b byte) {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		_, werr := f.WriteAt([]byte{b}, int64(at))
		if err := errors.Join(werr, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	write(log[at] ^ 4)
	return func() { write(log[at]) }
}

// lastSegment returns the path of the log file that a member writes to.
func lastSegment(t *testing.T, dataDir string) string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dataDir, "wal", "*.wal"))
	if err != nil || len(names) == 0 {
		t.Fatalf("no log in %s: %v", dataDir, err)
	}
	return slices.Max(names)
}

// appendTornWrite appends a record to a member's log, but leaves out the sectors for which lost returns true. This is
// what a power failure leaves of a write that was not yet acknowledged.
func appendTornWrite(t *testing.T, dataDir string, lost func(sector int) bool) {
	t.Helper()
	path := lastSegment(t, dataDir)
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
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, werr := f.WriteAt(frame, end)
	if err := errors.Join(werr, f.Close()); err != nil {
		t.Fatal(err)
	}
}

// After a power failure, members remove an incomplete write from the end of the log, and nothing else.
func TestProcessTornLog(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	l := s.load(1, 2, 3)
	l.waitForWrites(100)
	s.killAll()
	l.stop()
	appendTornWrite(t, s.data(1), func(sector int) bool { return sector > 0 })  // only the first sector was written
	appendTornWrite(t, s.data(2), func(sector int) bool { return true })        // only the length
	appendTornWrite(t, s.data(3), func(sector int) bool { return sector == 4 }) // a hole
	s.start(1, 2, 3)
	for id, p := range s.nodes {
		if !strings.Contains(p.stderr.String(), "incomplete write") {
			t.Errorf("member %d did not log that it removed an incomplete write:\n%s", id, p.stderr.String())
		}
	}
	l.verify()
	l = s.load(1, 2, 3)
	l.waitForWrites(50)
	l.stop()
	l.verify()
}

// A member whose log is damaged recovers under load. It asks the leader to transfer leadership, and afterwards it can
// form a majority with one other member.
func TestProcessRecovery(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	damaged := s.others(s.leader())[0]
	rest := s.others(damaged)
	l := s.load(rest...)
	asked := false
	// On a busy machine, leadership may change before the member asks for it.
	for attempt := 0; attempt < 3 && !asked; attempt++ {
		l.waitForWrites(100)
		s.nodes[damaged].crash()
		damageLog(t, s.data(damaged))
		began := time.Now()
		s.start(damaged)
		l.waitForWrites(100)
		recovered, gap := time.Since(began), l.longestGap(began)
		t.Logf("recovered after %v, no write for %v", recovered.Round(time.Millisecond), gap.Round(time.Millisecond))
		log := s.nodes[damaged].stderr.String()
		for _, text := range []string{"is recovering", "votes again"} {
			if !strings.Contains(log, text) || strings.Contains(log, "remove this member") {
				t.Fatalf("the member did not log %q, or it logged that it must be removed:\n%s", text, tail(log, 10))
			}
		}
		asked = strings.Contains(log, "asked the leader to transfer leadership")
		if gap > maxWriteGap {
			t.Errorf("no write for %v, want at most %v", gap, maxWriteGap)
		}
	}
	if !asked {
		t.Error("the member never asked the leader to transfer leadership")
	}
	l.stop()
	s.nodes[rest[0]].crash()
	delete(s.nodes, rest[0])
	s.leader()
	l.verify()
	s.nodes[damaged].put("my-key", "hello")
}

// A member whose data directory is rolled back to an older copy recovers automatically, whether or not it was the
// leader. Afterwards it can form a majority with one other member.
func TestLongRollback(t *testing.T) {
	t.Parallel()
	for _, leading := range []bool{false, true} {
		t.Run(fmt.Sprintf("leader=%v", leading), func(t *testing.T) {
			t.Parallel()
			s := newCluster(t, 3, 0)
			s.start(1, 2, 3)
			victim := s.leader()
			if !leading {
				victim = s.others(victim)[0]
			}
			rest := s.others(victim)
			l := s.load(rest...)
			l.waitForWrites(50)
			s.nodes[victim].stop()
			image := filepath.Join(s.dir, "image")
			if err := os.CopyFS(image, os.DirFS(s.data(victim))); err != nil {
				t.Fatal(err)
			}
			s.start(victim)
			if leading {
				to := fmt.Sprintf(`{"to":%d}`, victim)
				s.nodes[victim].want(http.StatusNoContent, http.MethodPost, "/v1/leader", to)
			}
			l.waitForWrites(50)
			s.nodes[victim].crash()
			if err := errors.Join(os.RemoveAll(s.data(victim)), os.Rename(image, s.data(victim))); err != nil {
				t.Fatal(err)
			}
			s.start(victim)
			l.waitForWrites(50)
			if log := s.nodes[victim].stderr.String(); !strings.Contains(log, "votes again") {
				t.Errorf("the member did not log that it has recovered:\n%s", tail(log, 10))
			}
			l.stop()
			s.nodes[rest[0]].crash()
			delete(s.nodes, rest[0])
			s.leader()
			l.verify()
			s.nodes[victim].put("my-key", "hello")
		})
	}
}

// A disk failure ends the process with exit code 3. After a restart, all acknowledged writes are there.
func TestProcessDiskFailure(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0, "--snapshot-entries", "20")
	s.start(1)
	snaps := filepath.Join(s.data(1), "snap")
	if err := os.Rename(snaps, snaps+".away"); err != nil {
		t.Fatal(err)
	}
	acked := 0
	waitFor(t, "the member to exit", func() bool {
		a, err := s.nodes[1].try(http.MethodPut, fmt.Sprintf("/key-%d", acked), "value")
		if err == nil && a.status == http.StatusNoContent {
			acked++
		}
		return !s.nodes[1].running()
	})
	badStart{3, "the disk failed"}.check(t, s.nodes[1])
	if err := os.Rename(snaps+".away", snaps); err != nil {
		t.Fatal(err)
	}
	s.start(1)
	for i := range acked {
		s.nodes[1].get(fmt.Sprintf("key-%d", i), "value")
	}
	t.Logf("all %d acknowledged writes are there", acked)
}

// With less free disk space than --disk-reserve, a member rejects writes, still serves reads, and reports the problem.
func TestProcessDiskLow(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	s.start(1)
	s.nodes[1].put("my-key", "hello")
	s.nodes[1].stop()
	s.spawn(1, "--disk-reserve", "1000000GiB")
	waitFor(t, "the member to serve reads", func() bool {
		a, err := s.nodes[1].try(http.MethodGet, "/my-key", "")
		return err == nil && a.status == http.StatusOK && a.body == "hello"
	})
	s.nodes[1].want(http.StatusInsufficientStorage, http.MethodPut, "/my-key", "more")
	s.nodes[1].get("my-key", "hello")
	checks := s.nodes[1].want(http.StatusOK, http.MethodGet, "/readyz?verbose", "").body
	if !strings.Contains(checks, "[!]space for writes: the disk of this member is nearly full") {
		t.Errorf("/readyz: %s", checks)
	}
	st, err := s.nodes[1].status()
	if err != nil || len(st.Problems) != 1 || !strings.Contains(st.Problems[0], "free some space") {
		t.Errorf("/v1/status: %v %v", st.Problems, err)
	}
	s.nodes[1].stop()
}

// The data directory stays small, no matter how much is written.
func TestLongDiskUsageIsBounded(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0, "--snapshot-bytes", "1MiB", "--catch-up-bytes", "256KiB")
	s.start(1)
	var wg sync.WaitGroup
	const writers, writes = 32, 4_000
	for w := range writers {
		wg.Go(func() {
			for i := range writes / writers {
				key := fmt.Sprintf("/key-%d", (w*31+i)%1000)
				a, err := s.nodes[1].try(http.MethodPut, key, strings.Repeat("x", 300))
				if err != nil || a.status != http.StatusNoContent {
					t.Errorf("PUT %s: %d %v", key, a.status, err)
					return
				}
			}
		})
	}
	wg.Wait()
	large := strings.Repeat("y", 1<<20)
	for i := range 150 { // more than two segments
		s.nodes[1].put(fmt.Sprintf("large-%d", i%3), large)
	}
	st, err := s.nodes[1].status()
	if err != nil {
		t.Fatal(err)
	}
	var wals, snaps, leftovers int
	settled := func() bool {
		wals, snaps, leftovers = 0, 0, 0
		err := filepath.WalkDir(s.data(1), func(path string, d os.DirEntry, err error) error {
			switch name := d.Name(); {
			case errors.Is(err, os.ErrNotExist): // deleted meanwhile
				return nil
			case err != nil:
				return err
			case strings.HasSuffix(name, ".wal"):
				wals++
			case strings.HasSuffix(name, ".snap.db"):
				snaps++
			case strings.Contains(path, "/snap/") && name != "spare.tmp": // the next snapshot reuses spare.tmp
				leftovers++
			}
			return nil
		})
		return err == nil && wals <= 2 && snaps == 2 && leftovers == 0
	}
	waitFor(t, "old files to be deleted", settled)
	t.Logf("after %d writes: %d log segments (%d MiB), %d snapshots (%d KiB), snapshot at %d of %d", writes+150,
		wals, st.Sizes.WALBytes>>20, snaps, st.Sizes.SnapshotBytes>>10, st.SnapshotIndex, st.LastIndex)
	s.nodes[1].crash()
	s.start(1)
	s.nodes[1].get("large-2", large)
	s.nodes[1].get("key-999", strings.Repeat("x", 300))
}
