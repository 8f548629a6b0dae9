//go:build long && linux

package stress

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// A new member's peer port is closed, and then its volume is too small. The leader sends one snapshot at a time, reads
// it at most twice for each attempt, and tries less and less often. After the repair, the member catches up.
func TestLastingSnapshotFaults(t *testing.T) {
	t.Parallel()
	const dataBytes = 24 << 20
	s := newSmallDiskCluster(t, 1, "--disk-reserve", "128MiB", "--backup-dir", "off", "--election-ticks", "3")
	s.disks.Mount(s.DataDir(2), s.image(2), smallDisk)
	s.Start(1)
	leader := s.Procs[1]
	value := make([]byte, 1<<20)
	for i := range dataBytes / len(value) {
		rand.Read(value) // never returns an error
		leader.Put(fmt.Sprint("key-", i), string(value))
	}
	s.Listed++
	leader.Want(http.StatusNoContent, http.MethodPost, "/2", s.Peer(2))

	failures := func() int { return strings.Count(leader.Stderr(), "could not send a snapshot") }
	transfers := func() int { return strings.Count(leader.Stderr(), `"sending a snapshot"`) }
	awaitFailures := func(fault string, count int) {
		poll.Until(t, fault, func() bool { return failures() >= count })
		read := bytesRead(t, leader)
		started := transfers()
		if failed := failures(); started > failed+1 {
			t.Errorf("%s: %d transfers were started after %d failures, want one at a time", fault, started, failed)
		}
		if limit := int64(2*started+2) * dataBytes; read > limit { // the values were read from the client, too
			t.Errorf("%s: the leader has read %d MiB for %d transfers, want at most %d", fault, read>>20, started, limit>>20)
		}
	}

	member := s.Spawn(2, "--join", "--listen-peer", "127.0.0.1:"+harness.FreePort(t))
	awaitFailures("the peer port is closed", 3)
	leader.WantLog("connection refused")
	member.Stop()

	s.fill(2, 128<<20+dataBytes/2)
	member = s.Spawn(2, "--join")
	member.WaitForLog("rejected a snapshot")
	awaitFailures("the volume is too small", failures()+1)
	if problems := fmt.Sprint(member.Status().Problems); !strings.Contains(problems, "rejected a snapshot") {
		t.Errorf("during the pause, the member reports %s, want the rejected snapshot", problems)
	}

	// A slow machine can only make the pauses longer.
	starts := harness.Submatches(`"ts":"([^"]+)","msg":"sending a snapshot"`, leader.Stderr())
	for i := 1; i < len(starts); i++ {
		pause := parseTime(t, starts[i]).Sub(parseTime(t, starts[i-1]))
		if least := 500 * time.Millisecond << min(i-1, 4); pause < least { // the election timeout is 600 ms
			t.Errorf("transfer %d started %v after the previous one, want at least %v", i+1, pause, least)
		}
	}
	if len(starts) < 4 {
		t.Errorf("the log shows the start of %d transfers, want at least 4", len(starts))
	}

	s.removeFiller(2)
	member.WaitReady()
	member.Get(fmt.Sprint("key-", dataBytes/len(value)-1), string(value))
}

// bytesRead returns how much a process has read from files and connections since it started.
func bytesRead(t *testing.T, p *harness.Process) int64 {
	t.Helper()
	counters := harness.ReadFile(t, fmt.Sprintf("/proc/%d/io", p.PID()))
	read, err := strconv.ParseInt(harness.Submatches(`rchar: (\d+)`, counters)[0], 10, 64)
	harness.Must(t, err)
	return read
}

func parseTime(t *testing.T, text string) time.Time {
	t.Helper()
	parsed, err := time.Parse(time.RFC3339Nano, text)
	harness.Must(t, err)
	return parsed
}
