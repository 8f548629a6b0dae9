//go:build long

package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
)

// Several workers run each job of the queue exactly once, including jobs that are added while they work.
func TestQueueWithSeveralWorkers(t *testing.T) {
	const jobs = 60
	c := pontoontest.Start(t).Client
	add := func(from, to int) {
		for i := from; i < to; i++ {
			if _, err := c.Put(t.Context(), fmt.Sprint("queue/", i), nil, nil); err != nil {
				t.Fatal(err)
			}
		}
	}
	add(0, jobs/2)

	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var done sync.Map
	for range 5 {
		workers.Go(func() {
			err := work(ctx, c, func(_ context.Context, job api.Entry) error {
				if _, again := done.Swap(job.Key, true); again {
					t.Errorf("%s has run twice", job.Key)
				}
				return nil
			})
			if ctx.Err() == nil {
				t.Errorf("a worker has ended: %v", err)
			}
		})
	}
	add(jobs/2, jobs)
	poll.Until(t, "the queue to be empty", func() bool {
		list, err := c.List(ctx, client.Range{Prefix: "queue/"}, nil)
		return err == nil && list.Count == 0
	})
	for i := range jobs {
		if _, ran := done.Load(fmt.Sprint("queue/", i)); !ran {
			t.Errorf("job %d has not run", i)
		}
	}
}

// A service that starts while the cluster has no majority gets the last flags.
func TestFlagsWithoutMajority(t *testing.T) {
	cluster := pontoontest.Start(t, pontoontest.WithMembers(3))
	c, err := client.New(client.Options{Endpoints: []string{cluster.Members[2].URL}, Timeout: poll.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Put(t.Context(), "flags/last", []byte("on"), nil); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Get(t.Context(), "flags/last", nil); err != nil { // the member now has the flag
		t.Fatal(err)
	}
	setFlags(api.List{})
	cluster.Members[0].Kill()
	cluster.Members[1].Kill()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- followFlags(ctx, c) }()
	poll.Until(t, "the flag to be on", func() bool { return isOn("last") })
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("followFlags returned %v, want the error of its context", err)
	}
}
