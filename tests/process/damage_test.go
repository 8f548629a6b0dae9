package process

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// A disk failure ends the process with exit code 3. After a restart, all acknowledged writes are there.
func TestProcessDiskFailure(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1, "--snapshot-entries", "20")
	snaps := filepath.Join(s.DataDir(1), "snap")
	harness.Must(t, os.Rename(snaps, snaps+".away"))
	harness.Must(t, os.Symlink("snap", snaps)) // a loop, because a member keeps serving if the directory is only missing
	acked := 0
	poll.Until(t, "the member to exit", func() bool {
		if s.Procs[1].Returns(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/key-%d", acked), "value") {
			acked++
		}
		return !s.Procs[1].Running()
	})
	s.Procs[1].WantFailure(3, "the disk failed")
	harness.Must(t, os.Remove(snaps))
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
	s.Spawn(1, "--disk-reserve", "1000000GiB", "--backup-dir", "off") // failing backups would be another problem
	s.Procs[1].WaitForStatus(http.StatusOK, http.MethodGet, "/my-key", "")
	s.Procs[1].Want(http.StatusInsufficientStorage, http.MethodPut, "/my-key", "more")
	s.Procs[1].Get("my-key", "hello")
	checks := s.Procs[1].Want(http.StatusOK, http.MethodGet, "/readyz?verbose", "").Body
	if !strings.Contains(checks, "[!]space for writes: the disk of this member is nearly full") {
		t.Errorf("/readyz: %s", checks)
	}
	isSlow := func(problem string) bool { return strings.HasPrefix(problem, "the disk is slow") } // true on a busy machine
	problems := slices.DeleteFunc(s.Procs[1].Status().Problems, isSlow)
	advice := strings.Join(problems, "; ")
	if len(problems) != 2 || !strings.Contains(advice, "free some space") || !strings.Contains(advice, "lower --disk-reserve") {
		t.Errorf("/v1/status has the problems %q, want a full disk and a volume that is too small", problems)
	}
	s.Procs[1].Stop()
}

// The server and pontoon recover refuse a data directory without its format file, and print a command that restores the
// file. The runbook has the same command.
func TestMissingFormat(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Procs[1].Put("color", "blue")
	s.Procs[1].Stop()
	harness.Must(t, os.Remove(filepath.Join(s.DataDir(1), "format")))
	const cause = "format is missing"
	s.Spawn(1).WantFailure(1, cause)
	recovery := harness.Launch(t, s.Dir, nil, "recover", "--data-dir", s.DataDir(1))
	recovery.WantFailure(1, cause)

	remedy := harness.Submatches(`(echo .*)`, recovery.Stderr())[0]
	harness.RunTool(t, "sh", "-c", remedy)
	s.Start(1)
	s.Procs[1].Get("color", "blue")
	if echo, _, _ := strings.Cut(remedy, ">"); !strings.Contains(harness.ReadFile(t, "../../docs/reference/data-directory.md"), echo) {
		t.Errorf("the runbook does not contain %q, want the same command as in the refusal", echo)
	}
}

// The backups of all releases stay readable. Never change the files in testdata/backups; add one when the format of
// backups changes.
func TestOlderBackups(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/backups/*.ndjson")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no backups: %v", err)
	}
	for _, file := range files {
		file, err := filepath.Abs(file)
		harness.Must(t, err)
		t.Run(filepath.Base(file), func(t *testing.T) {
			t.Parallel()
			s := harness.StartCluster(t, 1)
			s.Output("verify", file)
			s.Output("restore", file, "--endpoints", s.Procs[1].URL)
			for key, want := range map[string]string{"text": "two", "binary": "\x00\xff", "empty": ""} {
				s.Procs[1].Get(key, want)
			}
		})
	}
}
