package tests

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/client"
)

// clusterWithMemberDown starts a cluster of three, and stops the first member, to which every client connects first.
func clusterWithMemberDown(t *testing.T) (s *cluster, endpoints []string) {
	t.Helper()
	s = newCluster(t, 3, 0)
	s.start(1, 2, 3)
	s.nodes[1].crash()
	for _, id := range []int{1, 2, 3} {
		endpoints = append(endpoints, strings.TrimPrefix(s.nodes[id].url, "http://"))
	}
	return s, endpoints
}

// The examples of package client work, even though a member is down.
func TestClientExamples(t *testing.T) {
	t.Parallel()
	_, endpoints := clusterWithMemberDown(t)
	cmd := exec.Command("go", "test", "-count=1", "-timeout=60s", "-v", "-run", "^Example", "pontoon/client")
	cmd.Env = append(os.Environ(), "PONTOON_TEST_MEMBERS="+strings.Join(endpoints, " "))
	out, err := cmd.CombinedOutput()
	if n := strings.Count(string(out), "--- PASS: Example"); err != nil || n < 8 {
		t.Errorf("%d examples, %v\n%s", n, err, out)
	}
}

// A lock, and a client that waits for it, survive the failure of the member that they are connected to. A client that
// has lost the lock can no longer write.
func TestClientLock(t *testing.T) {
	t.Parallel()
	s, endpoints := clusterWithMemberDown(t)
	first, err := client.New(client.Options{Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	second, err := client.New(client.Options{Endpoints: []string{endpoints[2], endpoints[1]}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	held, err := first.Lock(ctx, "job", &client.LockOptions{Value: []byte("first")})
	if err != nil {
		t.Fatal(err)
	}
	type result struct {
		lock *client.Lock
		err  error
	}
	waiting := make(chan result, 1)
	go func() {
		lock, err := second.Lock(ctx, "job", nil)
		waiting <- result{lock, err}
	}()

	// Two of three members are needed, so the first must be back before the second is frozen.
	s.spawn(1)
	s.nodes[1].ready()
	s.nodes[2].signal(syscall.SIGSTOP)
	if err := held.Write(ctx, client.Op{Put: "result", Value: []byte("first")}); err != nil {
		t.Fatalf("with a frozen member: %v; %v", err, context.Cause(held.Context()))
	}
	s.nodes[2].signal(syscall.SIGCONT)

	// As if the holder had been frozen for longer than its TTL.
	if err := second.Do(ctx, "DELETE", "/v1/leases/"+held.ID, nil, nil); err != nil {
		t.Fatal(err)
	}
	next := <-waiting
	if next.err != nil {
		t.Fatal(next.err)
	}
	if next.lock.Fence <= held.Fence {
		t.Errorf("the fencing token went from %d to %d, want it to increase", held.Fence, next.lock.Fence)
	}
	err = held.Write(ctx, client.Op{Put: "result", Value: []byte("late")})
	if !errors.Is(err, api.CodePreconditionFailed) {
		t.Errorf("a write by the client that lost the lock: %v, want %v", err, api.CodePreconditionFailed)
	}
	if err := next.lock.Write(ctx, client.Op{Put: "result", Value: []byte("second")}); err != nil {
		t.Error(err)
	}
	if err := next.lock.Release(); err != nil {
		t.Error(err)
	}

	var backup bytes.Buffer
	end, err := first.Backup(ctx, &backup)
	if err != nil {
		t.Fatal(err)
	}
	if existed, err := first.Delete(ctx, "result", nil); err != nil || !existed {
		t.Errorf("delete: existed = %v, %v", existed, err)
	}
	done, err := second.Restore(ctx, &backup)
	if err != nil || done.Put != end.Items || done.Revision <= end.Revision {
		t.Errorf("restored %+v of the backup %+v: %v", done, end, err)
	}
	if e, err := first.Get(ctx, "result", nil); err != nil || string(e.Value) != "second" {
		t.Errorf("restored value %q, %v; want second", e.Value, err)
	}
}
