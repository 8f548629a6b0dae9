//go:build long

package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/tests/internal/harness"
)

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
	harness.Must(t, second.Do(ctx, "DELETE", fmt.Sprint("/v1/leases/", held.ID), nil, nil))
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

// clusterWithMemberDown starts a cluster of three, and stops the first member, to which every client connects first.
func clusterWithMemberDown(t *testing.T) (s *harness.Cluster, endpoints []string) {
	s = harness.StartCluster(t, 3)
	s.Kill(1)
	for _, url := range s.ClientURLs() {
		endpoints = append(endpoints, harness.Address(url))
	}
	return s, endpoints
}
