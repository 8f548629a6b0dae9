package bench

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/fakemember"
)

// fakeStore is a store for synctest. A request takes 10 ms, plus the time that it spends in before.
type fakeStore struct {
	before   func(n int64) error // if set, it is called with the number of each request, starting at 1
	requests atomic.Int64
	sizes    sync.Map // of the values, by key
}

func (f *fakeStore) serve(ctx context.Context) error {
	select {
	case <-time.After(10 * time.Millisecond):
	case <-ctx.Done():
		return ctx.Err()
	}
	if f.before == nil {
		return nil
	}
	return f.before(f.requests.Add(1))
}

func (f *fakeStore) Get(ctx context.Context, key string, _ *client.ReadOptions) (api.Entry, error) {
	if _, exists := f.sizes.Load(key); !exists {
		return api.Entry{}, &client.Error{Status: http.StatusNotFound, Code: api.CodeKeyNotFound}
	}
	return api.Entry{}, f.serve(ctx)
}

func (f *fakeStore) Put(ctx context.Context, key string, value []byte, _ *client.WriteOptions) (int64, error) {
	f.sizes.Store(key, len(value))
	return 1, f.serve(ctx)
}

func options(op string, clients, rate int) Options {
	return Options{Op: op, Clients: clients, Rate: rate, Keys: 10, Prefix: "p/", ValueSize: 7, Duration: time.Second}
}

// simulate runs a benchmark in virtual time, and interrupts it after limit.
func simulate(t *testing.T, o Options, f *fakeStore, limit time.Duration) (res *Result, err error) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		res, err = measure(ctx, o, slices.Repeat([]store{f}, o.Clients))
	})
	return res, err
}

func wantText(t *testing.T, res *Result, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(res.String(), text) {
			t.Errorf("%q is missing from the result:\n%s", text, res)
		}
	}
}

func TestOperations(t *testing.T) {
	for op, want := range map[string][]string{opPut: {"put"}, opGet: {"get"}, opMixed: {"get", "put"}} {
		f := &fakeStore{}
		res, err := simulate(t, options(op, 4, 0), f, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		wantText(t, res, "400 requests succeeded in 1.0 s with 4 clients, 0 errors", "p50 10.01")
		if res.OpsPerSecond != 400 || res.Interrupted || !slices.Equal(slices.Sorted(maps.Keys(res.Latency)), want) {
			t.Errorf("--op %s: %#v", op, res)
		}
		if op == opMixed && res.Latency[opGet].Count < 300 {
			t.Errorf("too few reads:\n%s", res)
		}
		for key, size := range f.sizes.Range {
			if key := key.(string); key < "p/0000000000" || key > "p/0000000009" || size != 7 {
				t.Errorf("--op %s wrote %d bytes to %q", op, size, key)
			}
		}
	}
}

func TestRate(t *testing.T) {
	stall := func(n int64) error {
		if n == 2 { // the first measured request
			time.Sleep(500 * time.Millisecond)
		}
		return nil
	}
	for name, tt := range map[string]struct {
		rate        int
		before      func(int64) error
		ops, unsent int64
		p90         time.Duration
	}{
		"on schedule": {rate: 20, ops: 20, p90: 10 * time.Millisecond},
		// Request i is due after i*50 ms and finishes after 510+i*10 ms. The third slowest is the 90th percentile.
		"a stall delays all requests that are due": {rate: 20, before: stall, ops: 20, p90: 430 * time.Millisecond},
		// Request i is due after i*5 ms and finishes after 10+i*10 ms.
		"too fast": {rate: 200, ops: 100, unsent: 100, p90: 455 * time.Millisecond},
	} {
		res, err := simulate(t, options(opPut, 1, tt.rate), &fakeStore{before: tt.before}, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		p90 := (time.Duration(res.Latency[opPut].P90) * time.Microsecond).Truncate(time.Millisecond)
		if res.Ops != tt.ops || res.Unsent != tt.unsent {
			t.Errorf("%s: %d operations were done and %d not sent, want %d and %d",
				name, res.Ops, res.Unsent, tt.ops, tt.unsent)
		}
		if p90 != tt.p90 {
			t.Errorf("%s: the 90th percentile is %v, want %v", name, p90, tt.p90)
		}
		if res.MeasuredSeconds != 1 {
			t.Errorf("%s: the measurement took %v seconds, want 1", name, res.MeasuredSeconds)
		}
		if tt.unsent > 0 {
			wantText(t, res, "100 were due but not sent")
		}
	}
}

func TestFailedRequestsAreCounted(t *testing.T) {
	outcomes := []error{
		&client.Error{}, nil, &client.Error{Status: http.StatusServiceUnavailable, Code: api.CodeNoLeader}, io.EOF,
	}
	f := &fakeStore{before: func(n int64) error { return outcomes[n%4] }}
	res, err := simulate(t, options(opPut, 1, 0), f, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	wantText(t, res, "25 requests succeeded", "75 errors", " 25 puts/s",
		"25 failed with no_leader", "25 failed with no_response", "25 failed with invalid_response")
}

func TestNoSuccessIsAnError(t *testing.T) {
	for successes := range int64(2) { // only a request that succeeds before the measurement leads to a result
		f := &fakeStore{before: func(n int64) error {
			if n <= successes {
				return nil
			}
			return api.CodeUnauthenticated
		}}
		res, err := simulate(t, options(opPut, 1, 0), f, time.Hour)
		if !errors.Is(err, api.CodeUnauthenticated) || (res != nil) != (successes == 1) {
			t.Errorf("after %d successes: result %v, error %v", successes, res, err)
		}
	}
}

func TestInterruptReturnsResultSoFar(t *testing.T) {
	for rate, want := range map[int]string{0: "50 requests", 2: "1 requests"} {
		res, err := simulate(t, options(opPut, 1, rate), &fakeStore{}, 515*time.Millisecond)
		if err != nil {
			t.Fatal(err)
		}
		wantText(t, res, want+" succeeded in 0.5 s", " 0 errors", "interrupted")
	}
}

// With real clients, each endpoint gets its share, and a retry is neither a success nor an error.
func TestEndpointsAndRetries(t *testing.T) {
	var cluster client.Options
	var requests [3]atomic.Int64
	for i := range requests {
		member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("ETag", `"1"`)
			if requests[i].Add(1) == 2 && i == 0 { // the first measured request of the first client
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))
		defer member.Close()
		cluster.Endpoints = append(cluster.Endpoints, member.Listener.Addr().String())
	}
	cluster.Timeout = time.Minute
	o := options(opPut, 3, 0)
	o.Duration = 10 * time.Millisecond
	res, err := Run(t.Context(), o, cluster)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]int64{cluster.Endpoints[1]: requests[1].Load() - 1, cluster.Endpoints[2]: requests[2].Load() - 1}
	if !maps.Equal(res.Endpoints, want) || res.Retries != 1 || res.ErrorCount != 0 {
		t.Errorf("want 1 retry, no errors and the successes %v, got:\n%s", want, res)
	}
}

func TestCheck(t *testing.T) {
	if err := options(opMixed, 1, 0).Check(); err != nil {
		t.Error(err)
	}
	for want, change := range map[string]func(*Options){
		`--op must be put, get or mixed, not "watch"`:  func(o *Options) { o.Op = "watch" },
		"--clients must be between 1 and 10000, not 0": func(o *Options) { o.Clients = 0 },
		"--rate":       func(o *Options) { o.Rate = -1 },
		"--keys":       func(o *Options) { o.Keys = 0 },
		"--prefix":     func(o *Options) { o.Prefix = "" },
		"--value-size": func(o *Options) { o.ValueSize = 1 << 30 },
		"--duration":   func(o *Options) { o.Duration = 25 * time.Hour },
	} {
		o := options(opPut, 1, 0)
		change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
