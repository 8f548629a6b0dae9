//go:build long

package process

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

func TestProcessBadStarts(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	defer taken.Close()
	port, peer, usedAddr := harness.FreePort(t), "http://"+pontoontest.FreeAddress(t), taken.Addr().String()
	dir := t.TempDir()
	harness.Must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	for _, tt := range []struct {
		name    string
		code    int
		message string
		env     []string
		args    []string
	}{
		{"client port in use", 1, "with --port", nil,
			[]string{"--cluster", peer, "--port", harness.Port(usedAddr)}},
		{"client address in use", 1, "with --listen-client", nil,
			[]string{"--cluster", peer, "--listen-client", usedAddr}},
		{"debug address in use", 1, "with --listen-debug", nil,
			[]string{"--cluster", peer, "--port", port, "--listen-debug", usedAddr}},
		{"peer port in use", 1, usedAddr, nil, []string{"--cluster", "http://" + usedAddr, "--port", port}},
		{"no member to join", 2, "--join requires", nil, []string{"--cluster", peer, "--port", port, "--join"}},
		{"data directory is a file", 1, "--data-dir", nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file"}},
		{"data directory inside a file", 1, "--data-dir", nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file/data"}},
		{"no URL", 2, "cluster", nil, []string{"--cluster", "127.0.0.1:12379"}},
		{"URL without port", 2, "host:port", nil, []string{"--cluster", "http://127.0.0.1"}},
		{"https URL without a secret", 2, "--secret-file", nil, []string{"--cluster", "https://127.0.0.1:1"}},
		{"duplicate URL", 2, "duplicate", nil, []string{"--cluster", peer + "," + peer}},
		{"empty cluster", 2, "cluster", nil, []string{"--cluster", ""}},
		{"id outside the list", 2, "--id 4 is not in --cluster", nil, []string{"--id", "4", "--cluster", peer}},
		{"id 0", 2, "--id", nil, []string{"--id", "0", "--cluster", peer}},
		{"unknown flag", 2, "no-such-flag", nil, []string{"--no-such-flag"}},
		{"unexpected argument", 2, `"serve"`, nil, []string{"--port", port, "serve"}},
		{"flag without value", 2, "port", nil, []string{"--port"}},
		{"bad variable", 2, "PONTOON_PORT", []string{"PONTOON_PORT=many"}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) { harness.Launch(t, dir, tt.env, tt.args...).WantFailure(tt.code, tt.message) })
	}

	t.Run("one of three members", func(t *testing.T) {
		s := harness.NewCluster(t, 3)
		first := s.Spawn(1)
		first.WaitForStatus(http.StatusOK, http.MethodGet, "/livez", "")
		poll.Until(t, "member 1 to return which members it is waiting for", func() bool {
			return strings.Contains(first.Want(http.StatusServiceUnavailable, http.MethodGet, "/my-key", "").Body, s.Peer(3))
		})
		first.Stop()
		s.Start(1, 2, 3)
		s.KillAll()
		startWithData := func(clusterFlag string, flags ...string) *harness.Process {
			return harness.Launch(t, s.Dir, nil, append(flags, "--cluster", clusterFlag, "--port", port, "--data-dir", s.DataDir(1))...)
		}
		foreign := s.Peer(1) + "," + s.Peer(4) + "," + s.Peer(5)
		startWithData(foreign).WantFailure(1, "--cluster")
		startWithData(s.ClusterFlag(), "--id", "2").WantFailure(1, "belongs to member 1")
		moved := s.Peer(6) + "," + s.Peer(2) + "," + s.Peer(3)
		startWithData(moved).WantFailure(1, "but at "+s.Peer(6)+" in --cluster")
	})
	t.Run("a member with data", func(t *testing.T) {
		s := harness.StartCluster(t, 1)
		for i := range 20 {
			s.Procs[1].Put(fmt.Sprintf("key-%d", i), strings.Repeat("value of ", 100))
		}
		holder := fmt.Sprintf("in use by process %d", s.Procs[1].PID())
		second := harness.Launch(t, s.Dir, nil, "--cluster", s.Peer(2), "--port", port, "--data-dir", s.DataDir(1))
		second.WantFailure(1, holder)
		s.Procs[1].Get("key-7", strings.Repeat("value of ", 100)) // the first process is not affected
		s.Procs[1].Stop()

		snaps := filepath.Join(s.DataDir(1), "snap")
		harness.Must(t, os.Rename(snaps, snaps+".away"))
		s.Spawn(1).WantFailure(1, "no usable snapshot")
		harness.Must(t, errors.Join(os.RemoveAll(snaps), os.Rename(snaps+".away", snaps)))

		repair := damageLog(t, s.DataDir(1))
		s.Spawn(1).WantFailure(1, "is damaged")
		s.Spawn(1).WantFailure(1, "is damaged") // the first attempt changed nothing
		repair()
		s.Start(1)
		s.Procs[1].Get("key-7", strings.Repeat("value of ", 100))
	})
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
