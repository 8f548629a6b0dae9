package apps

import (
	"context"
	"fmt"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const jobPrefix = Prefix + "queue/jobs/"

// queue has a key for each job, which a producer creates and a consumer deletes. The consumer must find each job once,
// in order.
type queue struct {
	client                     *clientv3.Client
	lastProduced, lastConsumed *record      // each is written in the transaction that creates or deletes the job
	produced, consumed         atomic.Int64 // acknowledged jobs
}

func (a *Apps) startQueue() {
	q := &a.queue
	q.client = a.Client
	q.lastProduced = a.newRecord("queue/produced")
	q.lastConsumed = a.newRecord("queue/consumed")
	a.startWriter("producer", pause, q.produce)
	a.startWriter("consumer", pause, q.drain)
}

func jobKey(number int64) string { return fmt.Sprintf("%s%09d", jobPrefix, number) }

func (q *queue) produce(ctx context.Context) error {
	job := jobKey(q.produced.Load())
	if err := q.lastProduced.write(ctx, []byte(job), clientv3.OpPut(job, "waiting")); err != nil {
		return err
	}
	q.produced.Add(1)
	return nil
}

// drain consumes the jobs that have been acknowledged so far.
func (q *queue) drain(ctx context.Context) error {
	for range q.produced.Load() - q.consumed.Load() {
		job := jobKey(q.consumed.Load())
		first, err := get(ctx, q.client, jobPrefix, clientv3.WithPrefix(), clientv3.WithLimit(1))
		if err != nil {
			return err
		}
		if len(first.Kvs) == 0 || string(first.Kvs[0].Key) != job {
			return fmt.Errorf("a write was lost: the queue begins with %v, want %s", first.Kvs, job)
		}
		if err := q.lastConsumed.write(ctx, []byte(job), clientv3.OpDelete(job)); err != nil {
			return err
		}
		q.consumed.Add(1)
	}
	return nil
}
