package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/tests/internal/harness"
)

// clusterWithMemberDown starts a cluster of three, and stops the first member, to which every client connects first.
func clusterWithMemberDown(t *testing.T) (s *harness.Cluster, endpoints []string) {
	s = harness.StartCluster(t, 3)
	s.Kill(1)
	for _, url := range s.ClientURLs() {
		endpoints = append(endpoints, harness.Address(url))
	}
	return s, endpoints
}

// A lock, and a client that waits for it, survive the failure of the member that they are connected to. A client that
// has lost the lock can no longer write.
func TestClientLock(t *testing.T) {
	t.Parallel()
	s, endpoints := clusterWithMemberDown(t)
	first, err := client.New(client.Options{Endpoints: endpoints})
	harness.Must(t, err)
	second, err := client.New(client.Options{Endpoints: []string{endpoints[2], endpoints[1]}})
	harness.Must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	held, err := first.Lock(ctx, "job", &client.LockOptions{Value: []byte("first")})
	harness.Must(t, err)
	var next *client.Lock
	waiting := make(chan error, 1)
	go func() {
		var err error
		next, err = second.Lock(ctx, "job", nil)
		waiting <- err
	}()

	// Two of three members are needed, so the first must be back before the second is frozen.
	s.Start(1)
	s.Procs[2].Signal(syscall.SIGSTOP)
	if err := held.Write(ctx, client.Op{Put: "result", Value: []byte("first")}); err != nil {
		t.Fatalf("with a frozen member: %v; %v", err, context.Cause(held.Context()))
	}
	s.Procs[2].Signal(syscall.SIGCONT)

	// As if the holder had been frozen for longer than its TTL.
	harness.Must(t, second.Do(ctx, "DELETE", "/v1/leases/"+held.ID, nil, nil))
	harness.Must(t, <-waiting)
	if next.Fence <= held.Fence {
		t.Errorf("the fencing token went from %d to %d, want it to increase", held.Fence, next.Fence)
	}
	err = held.Write(ctx, client.Op{Put: "result", Value: []byte("late")})
	if !errors.Is(err, api.CodePreconditionFailed) {
		t.Errorf("a write by the client that lost the lock: %v, want %v", err, api.CodePreconditionFailed)
	}
	harness.Must(t, next.Write(ctx, client.Op{Put: "result", Value: []byte("second")}))
	harness.Must(t, next.Release())

	var backup bytes.Buffer
	end, err := first.Backup(ctx, &backup, nil)
	harness.Must(t, err)
	if existed, err := first.Delete(ctx, "result", nil); err != nil || !existed {
		t.Errorf("delete: existed = %v, %v", existed, err)
	}
	done, err := second.Restore(ctx, &backup, nil)
	if err != nil || done.Put != end.Items || done.Revision <= end.Revision {
		t.Errorf("restored %+v of the backup %+v: %v", done, end, err)
	}
	if e, err := first.Get(ctx, "result", nil); err != nil || string(e.Value) != "second" {
		t.Errorf("restored value %q, %v; want second", e.Value, err)
	}
}

// All pages of a list show the same revision, although they are read from different members while keys change.
func TestProcessPagination(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	var lines strings.Builder
	for i := range 300 {
		fmt.Fprintf(&lines, `{"key":"p/%03d","value":"%d"}`+"\n", i, i)
	}
	s.Procs[1].Want(http.StatusOK, http.MethodPost, "/v1/kv?atomic=true", lines.String())
	var next string
	var revision int64
	total := 0
	for page := 0; ; page++ {
		p := s.Procs[page%3+1]
		target := "/v1/kv?prefix=p/&limit=70"
		if page > 0 {
			target += "&after=" + url.QueryEscape(next)
		}
		a := p.Want(http.StatusOK, http.MethodGet, target, "")
		l := harness.Decode[api.List](t, a.Body)
		if page == 0 {
			revision = l.Revision
		}
		if l.Revision != revision || l.Count != 300 {
			t.Fatalf("page %d: revision %d with %d keys, want %d with 300", page, l.Revision, l.Count, revision)
		}
		for _, e := range l.Items {
			if e.Key != fmt.Sprintf("p/%03d", total) || string(e.Value) != strconv.Itoa(total) {
				t.Fatalf("item %d is %q = %q, want key p/%[1]03d with value %[1]d", total, e.Key, e.Value)
			}
			total++
		}
		if next = l.Next; next == "" {
			break
		}
		// These changes between two pages must not be visible.
		s.Procs[2].Want(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/v1/kv/p/%03d", 299-page), "changed")
		s.Procs[3].Want(http.StatusNoContent, http.MethodDelete, fmt.Sprintf("/v1/kv/p/%03d", 200+page), "")
	}
	if total != 300 {
		t.Errorf("the pages have %d items, want 300", total)
	}
}
