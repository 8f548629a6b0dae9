package bench

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"pontoon/client"
)

// Result is the result of a run, and the output of --json.
type Result struct {
	Options         Options            `json:"options"`
	MeasuredSeconds float64            `json:"measured_seconds"` // until the last request finished
	Interrupted     bool               `json:"interrupted"`
	Ops             int64              `json:"ops"` // successful requests, however many attempts each one took
	OpsPerSecond    float64            `json:"ops_per_second"`
	Endpoints       map[string]int64   `json:"endpoints"`   // Ops by the HOST:PORT that responded
	ErrorCount      int64              `json:"error_count"` // requests that failed despite any retries
	Errors          map[string]int64   `json:"errors"`      // ErrorCount by error code, no_response or invalid_response
	Retries         int64              `json:"retries"`     // attempts other than the first of each request
	Unsent          int64              `json:"unsent"`      // requests that were due, but for which no client was free
	Latency         map[string]Latency `json:"latency"`     // of Ops, by "put" and "get"
}

// Latency summarizes the latencies of successful requests, in microseconds with three significant digits.
type Latency struct {
	Count int64 `json:"count"`
	P50   int64 `json:"p50_us"`
	P90   int64 `json:"p90_us"`
	P99   int64 `json:"p99_us"`
	P999  int64 `json:"p999_us"`
	Max   int64 `json:"max_us"`
}

// String returns the result as lines of text.
func (r *Result) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d requests succeeded in %.1f s with %d clients, %d errors, %d retries\n",
		r.Ops, r.MeasuredSeconds, r.Options.Clients, r.ErrorCount, r.Retries)
	ms := func(us int64) float64 { return float64(us) / 1000 }
	for _, op := range slices.Sorted(maps.Keys(r.Latency)) {
		l := r.Latency[op]
		fmt.Fprintf(&b, "%8.0f %ss/s, latency in ms: p50 %.2f, p90 %.2f, p99 %.2f, p99.9 %.2f, max %.2f\n",
			float64(l.Count)/r.MeasuredSeconds, op, ms(l.P50), ms(l.P90), ms(l.P99), ms(l.P999), ms(l.Max))
	}
	for _, endpoint := range slices.Sorted(maps.Keys(r.Endpoints)) {
		fmt.Fprintf(&b, "%8d succeeded at %s\n", r.Endpoints[endpoint], endpoint)
	}
	for _, code := range slices.Sorted(maps.Keys(r.Errors)) {
		fmt.Fprintf(&b, "%8d failed with %s\n", r.Errors[code], code)
	}
	if r.Unsent > 0 {
		fmt.Fprintf(&b, "%8d were due but not sent, and have no latency: reduce --rate or increase --clients\n", r.Unsent)
	}
	if r.Interrupted {
		b.WriteString("interrupted before the end of --duration\n")
	}
	return b.String()
}

// outcome describes a request that has finished.
type outcome struct {
	op       string
	endpoint string // of the last attempt
	attempts int64
	latency  time.Duration
	err      error
}

// record adds an outcome to the totals.
func (r *run) record(out outcome) {
	r.mu.Lock()
	defer r.mu.Unlock()
	counts := &r.mu.counts
	counts.Retries += max(out.attempts-1, 0)
	if out.err != nil {
		counts.ErrorCount++
		counts.Errors[errorCode(out.err)]++
		r.mu.lastErr = out.err
		return
	}

	counts.Ops++
	counts.Endpoints[out.endpoint]++
	if r.mu.latencies[out.op] == nil {
		r.mu.latencies[out.op] = hdrhistogram.New(1, maxDuration.Microseconds(), 3)
	}
	_ = r.mu.latencies[out.op].RecordValue(min(out.latency, maxDuration).Microseconds()) // fails only if out of range
}

// errorCode returns the name under which a failure is counted.
func errorCode(err error) string {
	e, is := errors.AsType[*client.Error](err)
	switch {
	case is && e.Status == 0:
		return "no_response"
	case is && e.Code != "":
		return string(e.Code)
	}
	return "invalid_response"
}

// result returns the totals after the last call of record, and also an error if no request succeeded.
func (r *run) result(elapsed time.Duration) (*Result, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	res := r.mu.counts
	res.MeasuredSeconds = elapsed.Seconds()
	if res.Ops == 0 {
		if r.mu.lastErr == nil {
			return &res, errors.New("no request succeeded: interrupted")
		}
		return &res, fmt.Errorf("no request succeeded: %w", r.mu.lastErr)
	}

	res.OpsPerSecond = float64(res.Ops) / res.MeasuredSeconds
	for op, h := range r.mu.latencies {
		at := h.ValueAtPercentile
		res.Latency[op] = Latency{Count: h.TotalCount(), P50: at(50), P90: at(90), P99: at(99), P999: at(99.9), Max: h.Max()}
	}
	return &res, nil
}
