// Package bench is the load generator of pontoon bench. It measures the throughput and latency of a running cluster
// through package client, as an application would experience them.
//
// Each client has its own connection and sends one request at a time. Without a rate, it sends the next request when
// the previous one has finished. With a rate, requests are due on a fixed schedule, and their latency starts at the
// scheduled time. A stall then delays every request that was due during it, not just one per client (this avoids
// "coordinated omission").
package bench

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"net/http/httptrace"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"golang.org/x/sync/errgroup"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/wait"
)

// The values of Options.Op.
const (
	opPut   = "put"
	opGet   = "get"
	opMixed = "mixed"
)

const (
	mixedReads   = 0.9      // share of reads with opMixed
	valueOffsets = 64 << 10 // number of different values
	maxDuration  = 24 * time.Hour
)

// Options describe the load. Each field is set by the flag of the same name.
type Options struct {
	Op        string        `json:"op"`         // put, get or mixed
	Clients   int           `json:"clients"`    // number of concurrent clients
	Rate      int           `json:"rate"`       // total requests per second; zero means as many as possible
	Keys      int           `json:"keys"`       // number of keys, which are all equally likely to be requested
	Prefix    string        `json:"prefix"`     // of all keys that are read or written
	ValueSize int64         `json:"value_size"` // in bytes
	Duration  time.Duration `json:"-"`          // how long to start requests
}

// Check returns an error that names the flag if an option is invalid.
func (o Options) Check() error {
	if !slices.Contains([]string{opPut, opGet, opMixed}, o.Op) {
		return fmt.Errorf("--op must be put, get or mixed, not %q", o.Op)
	}
	if err := checkRange("--clients", o.Clients, 1, 10_000); err != nil {
		return err
	}
	if err := checkRange("--rate", o.Rate, 0, 10_000_000); err != nil {
		return err
	}
	if err := checkRange("--keys", o.Keys, 1, 1_000_000_000); err != nil {
		return err
	}
	if err := checkRange("the length of --prefix", len(o.Prefix), 1, 1024); err != nil {
		return err
	}
	if err := checkRange("--value-size", o.ValueSize, 0, 32<<20); err != nil {
		return err
	}
	return checkRange("--duration", o.Duration, 10*time.Millisecond, maxDuration)
}

func checkRange[T cmp.Ordered](name string, value, lowest, highest T) error {
	if value < lowest || value > highest {
		return fmt.Errorf("%s must be between %v and %v, not %v", name, lowest, highest, value)
	}
	return nil
}

// Run measures a cluster. The options must have passed Check. When ctx is done, Run returns the result so far.
//
// If the keys cannot be written before the measurement, Run returns only an error. If no measured request succeeds, it
// returns both the result and an error. Errors from the cluster wrap a *client.Error.
func Run(ctx context.Context, o Options, cluster client.Options) (*Result, error) {
	endpoints := cluster.Endpoints
	clients := make([]store, o.Clients)
	for i := range clients {
		// Each client starts at a different endpoint, and keeps the others for failover.
		first := i % max(len(endpoints), 1)
		cluster.Endpoints = slices.Concat(endpoints[first:], endpoints[:first])
		c, err := client.New(cluster)
		if err != nil {
			return nil, err
		}
		clients[i] = c
	}
	return measure(ctx, o, clients)
}

// store is a *client.Client, except in tests.
type store interface {
	Get(ctx context.Context, key string, o *client.ReadOptions) (api.Entry, error)
	Put(ctx context.Context, key string, value []byte, o *client.WriteOptions) (int64, error)
}

// run is the state that the clients share.
type run struct {
	Options
	random  []byte // every value is a part of it
	start   time.Time
	claimed atomic.Int64 // number of positions in the schedule that clients have taken
	sent    atomic.Int64 // number of measured requests that have started

	mu struct {
		sync.Mutex
		counts    Result
		latencies map[string]*hdrhistogram.Histogram // in microseconds, by operation
		lastErr   error
	}
}

func measure(ctx context.Context, o Options, clients []store) (*Result, error) {
	r := &run{Options: o, random: make([]byte, valueOffsets+o.ValueSize)}
	r.mu.counts = Result{Endpoints: map[string]int64{}, Errors: map[string]int64{}, Latency: map[string]Latency{}}
	r.mu.latencies = map[string]*hdrhistogram.Histogram{}
	_, _ = crand.Read(r.random) // never fails
	if err := r.prepare(ctx, clients); err != nil {
		return nil, fmt.Errorf("could not write the keys before the measurement: %w", err)
	}

	r.start = time.Now()
	var running sync.WaitGroup
	for _, c := range clients {
		running.Go(func() { r.drive(ctx, c) })
	}
	running.Wait()

	elapsed := time.Since(r.start)
	res, err := r.result(elapsed)
	res.Options = o
	res.Interrupted = ctx.Err() != nil
	scheduled := int64(min(elapsed, o.Duration).Seconds() * float64(o.Rate))
	res.Unsent = max(scheduled-r.sent.Load(), 0)
	return res, err
}

// prepare writes all keys if they will be read. Every client writes at least one key, so that its connection is open
// and its credentials have been accepted when the measurement starts.
func (r *run) prepare(ctx context.Context, clients []store) error {
	writes := len(clients)
	if r.Op != opPut {
		writes = max(writes, r.Keys)
	}
	writers, ctx := errgroup.WithContext(ctx)
	for first, c := range clients {
		writers.Go(func() error {
			for i := first; i < writes; i += len(clients) {
				if _, err := c.Put(ctx, r.key(i%r.Keys), r.value(), nil); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return writers.Wait()
}

// drive sends the requests of one client until time runs out or ctx is done.
func (r *run) drive(ctx context.Context, c store) {
	for {
		due, ok := r.awaitNext(ctx)
		if !ok {
			return
		}
		r.send(ctx, c, due)
		if time.Since(r.start) >= r.Duration {
			return
		}
	}
}

// awaitNext waits until the next request is due, and returns that time, which is in the past if the clients are behind
// the schedule. It returns false if the run ends first.
func (r *run) awaitNext(ctx context.Context) (due time.Time, ok bool) {
	if r.Rate == 0 {
		return time.Now(), ctx.Err() == nil
	}
	position := r.claimed.Add(1) - 1
	offset := time.Duration(float64(position) * float64(time.Second) / float64(r.Rate))
	due = r.start.Add(min(offset, r.Duration))
	wait.Sleep(ctx, time.Until(due))
	return due, offset < r.Duration && ctx.Err() == nil
}

// send sends one request and records its outcome.
func (r *run) send(ctx context.Context, c store, due time.Time) {
	r.sent.Add(1)
	var out outcome
	// The client retries without telling its caller, but each attempt asks for a connection.
	traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GetConn: func(endpoint string) {
		out.endpoint = endpoint
		out.attempts++
	}})

	key := r.key(rand.N(r.Keys))
	isMixedRead := r.Op == opMixed && rand.Float64() < mixedReads
	if r.Op == opGet || isMixedRead {
		out.op = opGet
		_, out.err = c.Get(traced, key, nil)
	} else {
		out.op = opPut
		_, out.err = c.Put(traced, key, r.value(), nil)
	}
	out.latency = time.Since(due)
	if out.err == nil || ctx.Err() == nil { // an interrupted request is not a failure of the cluster
		r.record(out)
	}
}

func (r *run) key(i int) string { return fmt.Sprintf("%s%010d", r.Prefix, i) }

// value returns random bytes. Writing the same value again would be unrealistically cheap, because the history stores
// the differences between versions.
func (r *run) value() []byte { return r.random[rand.N(valueOffsets):][:r.ValueSize] }
