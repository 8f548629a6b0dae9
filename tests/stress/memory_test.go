//go:build long && linux

package stress

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// fillMemory writes values until one is rejected, and returns how many were accepted. It fails if maxValues are.
func fillMemory(t *testing.T, p *harness.Process, value string, maxValues int) int {
	t.Helper()
	for i := range maxValues {
		a, err := p.Try(http.MethodPut, fmt.Sprintf("/v1/kv/fill-%d", i), value)
		switch {
		case err != nil:
			t.Fatalf("PUT %d: %v", i, err)
		case a.Status == http.StatusInsufficientStorage:
			if !strings.Contains(a.Body, "--max-data-bytes") {
				t.Errorf("the error does not name --max-data-bytes: %q", a.Body)
			}
			return i
		case a.Status != http.StatusCreated:
			t.Fatalf("PUT %d: %d %s", i, a.Status, a.Body)
		}
	}
	t.Fatalf("all %d values were accepted", maxValues)
	return 0
}

// The smallest --max-data-bytes of all members applies to the cluster, even while that member is down. Deletes free
// memory.
func TestMemoryLow(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	small := func() { s.Spawn(3, "--max-data-bytes", "4MiB") }
	small()
	s.Start(1, 2)
	s.Procs[3].WaitReady()
	for _, id := range []int{1, 2} {
		poll.Until(t, "the other members to use the limit of member 3", func() bool {
			return s.Procs[id].Metric("pontoon_max_data_bytes") == 4<<20
		})
	}
	value := strings.Repeat("x", 256<<10)
	if n := fillMemory(t, s.Procs[1], value, 100); n < 14 || n > 16 {
		t.Errorf("%d values of 256 KiB fit into 4 MiB", n)
	}
	s.Procs[3].Kill()
	checkFull := func(id int) {
		t.Helper()
		s.Procs[id].Want(http.StatusInsufficientStorage, http.MethodPut, "/v1/kv/more", "")
		s.Procs[id].Want(http.StatusInsufficientStorage, http.MethodPost, "/v1/leases", `{"ttl":"1m"}`)
		s.Procs[id].Want(http.StatusInsufficientStorage, http.MethodPost, "/v1/kv", `{"key":"more","value":""}`)
		s.Procs[id].Get("fill-0", value)
	}
	checkFull(1)
	checkFull(2)
	small()
	s.Procs[3].WaitReady()
	checkFull(3)
	s.Procs[3].Want(http.StatusNoContent, http.MethodDelete, "/v1/kv/fill-0", "")
	s.Procs[3].Want(http.StatusNoContent, http.MethodDelete, "/v1/kv/fill-1", "")
	s.Procs[3].Put("more", "")
}

// limitMemory creates a control group with a memory limit, and returns a script for SpawnInShell that enters it.
func limitMemory(t *testing.T, limitBytes int64) (script string) {
	t.Helper()
	root, limit := "/sys/fs/cgroup/memory", "memory.limit_in_bytes"
	if _, err := os.Stat(root); err != nil {
		root, limit = "/sys/fs/cgroup", "memory.max"
	}
	dir, err := os.MkdirTemp(root, "pontoon-test-")
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrNotExist) {
		t.Skipf("needs root and control groups to limit memory: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		poll.Until(t, "the control group to be empty", func() bool { return os.Remove(dir) == nil })
	})
	err = os.WriteFile(filepath.Join(dir, limit), []byte(strconv.FormatInt(limitBytes, 10)), 0)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		t.Skipf("needs a control group that limits memory: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	return `echo $$ > ` + dir + `/cgroup.procs && exec "$@"`
}

// In a small container, a member rejects writes before it runs out of memory and is killed. It can restart with the
// data that it has accepted.
func TestSmallContainer(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1, "--disk-reserve", "0")
	limited := limitMemory(t, 100<<20)
	p := s.SpawnInShell(1, limited)
	p.WaitReady()
	value := strings.Repeat("x", 1<<20)
	n := fillMemory(t, p, value, 100)
	for range 2 { // the second restart uses the files that the first one left
		p.Kill()
		p = s.SpawnInShell(1, limited)
		p.WaitReady()
		p.Want(http.StatusInsufficientStorage, http.MethodPut, "/v1/kv/more", value)
	}
	p.Want(http.StatusOK, http.MethodDelete, "/v1/kv?prefix=fill-", "")
	began := time.Now()
	p.WaitForStatus(http.StatusCreated, http.MethodPut, "/v1/kv/more", value)
	t.Logf("accepted %d MiB, and more %v after they were deleted", n, time.Since(began).Round(time.Millisecond))
}
