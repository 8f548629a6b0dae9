package tests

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
)

// fillMemory writes values until one is rejected, and returns how many were accepted. It fails if maxValues are.
func fillMemory(t *testing.T, p *process, value string, maxValues int) int {
	t.Helper()
	for i := range maxValues {
		a, err := p.try(http.MethodPut, fmt.Sprintf("/v1/kv/fill-%d", i), value)
		switch {
		case err != nil:
			t.Fatalf("PUT %d: %v", i, err)
		case a.status == http.StatusInsufficientStorage:
			if !strings.Contains(a.body, "--max-data-bytes") {
				t.Errorf("the error does not name --max-data-bytes: %q", a.body)
			}
			return i
		case a.status != http.StatusCreated:
			t.Fatalf("PUT %d: %d %s", i, a.status, a.body)
		}
	}
	t.Fatalf("all %d values were accepted", maxValues)
	return 0
}

// The smallest --max-data-bytes of all members applies to the cluster, even while that member is down. Deletes free
// memory.
func TestLongMemoryLow(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	small := func() { s.spawn(3, "--max-data-bytes", "4MiB") }
	small()
	s.start(1, 2)
	s.nodes[3].ready()
	for _, id := range []int{1, 2} {
		waitFor(t, "the other members to use the limit of member 3", func() bool {
			a, err := s.nodes[id].try(http.MethodGet, "/metrics", "")
			return err == nil && strings.Contains(a.body, "\npontoon_max_data_bytes 4.194304e+06\n")
		})
	}
	value := strings.Repeat("x", 256<<10)
	if n := fillMemory(t, s.nodes[1], value, 100); n < 14 || n > 16 {
		t.Errorf("%d values of 256 KiB fit into 4 MiB", n)
	}
	s.nodes[3].crash()
	checkFull := func(id int) {
		t.Helper()
		s.nodes[id].want(http.StatusInsufficientStorage, http.MethodPut, "/v1/kv/more", "")
		s.nodes[id].want(http.StatusInsufficientStorage, http.MethodPost, "/v1/leases", `{"ttl":"1m"}`)
		s.nodes[id].want(http.StatusInsufficientStorage, http.MethodPost, "/v1/kv", `{"key":"more","value":""}`)
		s.nodes[id].get("fill-0", value)
	}
	checkFull(1)
	checkFull(2)
	small()
	s.nodes[3].ready()
	checkFull(3)
	s.nodes[3].want(http.StatusNoContent, http.MethodDelete, "/v1/kv/fill-0", "")
	s.nodes[3].want(http.StatusNoContent, http.MethodDelete, "/v1/kv/fill-1", "")
	s.nodes[3].put("more", "")
}

// memoryCgroup creates a control group with a memory limit, and returns its directory.
func memoryCgroup(t *testing.T, limitBytes int64) (dir string) {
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
		waitFor(t, "the control group to be empty", func() bool { return os.Remove(dir) == nil })
	})
	err = os.WriteFile(filepath.Join(dir, limit), []byte(strconv.FormatInt(limitBytes, 10)), 0)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		t.Skipf("needs a control group that limits memory: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	return dir
}

// In a small container, a member rejects writes before it runs out of memory and is killed. It can restart with the
// data that it has accepted.
func TestLongSmallContainer(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0, "--disk-reserve", "0")
	group := memoryCgroup(t, 100<<20)
	start := func() *process {
		enterGroup := []string{"sh", "-c", `echo $$ > ` + group + `/cgroup.procs && exec "$0" "$@"`}
		p := launchUnder(t, s.dir, enterGroup, s.args(1)...)
		p.url = fmt.Sprintf("http://127.0.0.1:%d", s.ports[0])
		p.ready()
		return p
	}
	p := start()
	value := strings.Repeat("x", 1<<20)
	n := fillMemory(t, p, value, 100)
	for range 2 { // the second restart uses the files that the first one left
		p.crash()
		p = start()
		p.want(http.StatusInsufficientStorage, http.MethodPut, "/v1/kv/more", value)
	}
	p.want(http.StatusOK, http.MethodDelete, "/v1/kv?prefix=fill-", "")
	began := time.Now()
	waitFor(t, "the member to accept writes again", func() bool {
		a, err := p.try(http.MethodPut, "/v1/kv/more", value)
		return err == nil && a.status == http.StatusCreated
	})
	t.Logf("accepted %d MiB, and more %v after they were deleted", n, time.Since(began).Round(time.Millisecond))
}
