//go:build long && linux

package stress

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file sends the requests of requests_test.go. Most random requests are harmless, so an intruder first sends
// single probes. It then repeats one of the costly ones many times at once, in a volley.

// sendDerived sends some probes and one volley.
func (a *intruder) sendDerived() {
	first := a.rand.IntN(len(a.calls))
	c, seed := pick(a.rand, a.calls), a.rand.Uint64() // requests that are rejected or cheap get volleys, too
	variant := func(i int) request { return a.generate(c, seed, i) }
	if costly := a.probeAll(slices.Concat(a.calls, a.calls)[first:][:len(a.calls)/2]); len(costly) > 0 && seed%5 > 0 {
		variant = pick(a.rand, costly)
	}
	a.volley(variant)
}

// probeAll probes each of these calls until a request is accepted, up to five times. It returns a source of variants
// for each request that has one randomly chosen kind of cost, so that a frequent kind does not crowd out the others.
func (a *intruder) probeAll(calls []call) []func(variant int) request {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	transports := map[string]*http.Transport{"h2": newTransport(ctx, "h2", 0), "http/1.1": newTransport(ctx, "http/1.1", 0)}
	const atOnce = 8
	seed, kind, found := a.rand.Uint64(), a.rand.IntN(3), make([]func(int) request, len(calls))
	together(atOnce, func(i int) {
		for ; i < len(calls) && time.Now().Before(a.until); i += atOnce {
			for try, status := 0, 400; try < 5 && status/100 == 4; try++ {
				c, seed, costs := calls[i], seed+uint64(5*i+try), [3]bool{}
				r := a.generate(c, seed, 0)
				if status, costs = a.probe(transports[r.protocol], c, r); costs[kind] {
					found[i] = func(variant int) request { return a.generate(c, seed, variant) }
				}
			}
		}
	})
	return slices.DeleteFunc(found, func(f func(int) request) bool { return f == nil })
}

// newTransport returns a transport for one protocol. With HTTP/2, it has one connection, and the member can send window
// bytes of each response before the client reads them. Zero selects the default. Connections end with ctx.
func newTransport(ctx context.Context, protocol string, window int) *http.Transport {
	t := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, MaxIdleConnsPerHost: 8}
	t.DialContext = dialFrom(ctx, nil)
	if protocol == "h2" { // etcd's port serves gRPC only to clients that do not offer HTTP/1.1
		t.Protocols, t.MaxConnsPerHost, t.HTTP2 = new(http.Protocols), 1, &http.HTTP2Config{MaxReceiveBufferPerStream: window}
		t.Protocols.SetHTTP2(true)
	}
	return t
}

// dialFrom returns a function that opens connections from a local address, which may be nil. They are closed when ctx
// ends.
func dialFrom(ctx context.Context, local net.Addr) func(context.Context, string, string) (net.Conn, error) {
	return func(_ context.Context, network, addr string) (net.Conn, error) {
		c, err := (&net.Dialer{LocalAddr: local}).DialContext(ctx, network, addr)
		if err == nil {
			context.AfterFunc(ctx, func() { _ = c.Close() })
		}
		return c, err
	}
}

// send sends a request with this body. A length of -1 means that it is not announced.
func (r *request) send(ctx context.Context, t *http.Transport, body io.Reader, length int) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, r.method, "https://"+r.addr+r.target, body)
	if err != nil {
		return nil, err
	}
	req.Header = r.header
	req.ContentLength = int64(length)
	if length == 0 {
		req.Body = nil
	}
	return t.RoundTrip(req)
}

// grpcToHTTP maps the gRPC codes that checkCoverage distinguishes to HTTP statuses.
var grpcToHTTP = map[string]int{"": 200, "0": 200, "3": 400, "7": 403, "8": 429, "12": 501, "16": 401}

// probe sends one request, and counts its status, which is zero if there is no response in the right protocol. An
// accepted request can have three kinds of cost: a large body, a large response, and a long duration (as streams have).
func (a *intruder) probe(t *http.Transport, c call, r request) (status int, costs [3]bool) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	began, size := time.Now(), int64(0)
	if resp, err := r.send(ctx, t, strings.NewReader(r.body), len(r.body)); err == nil {
		defer time.AfterFunc(200*time.Millisecond, cancel).Stop()
		size, _ = io.CopyN(io.Discard, resp.Body, 1<<20)
		_ = resp.Body.Close()
		status = resp.StatusCode
		if c.rpc != nil && r.protocol == "h2" {
			status = cmp.Or(grpcToHTTP[resp.Header.Get("Grpc-Status")+resp.Trailer.Get("Grpc-Status")], http.StatusConflict)
		}
		if (resp.ProtoMajor == 2) != (r.protocol == "h2") {
			status = 0
		}
	}
	ok, slow := status/100 == 2, time.Since(began) > 200*time.Millisecond
	costs = [3]bool{ok && len(r.body) > 20_000, ok && size > 20_000, status < 400 && slow}
	if ok && strings.HasPrefix(r.target, "/v3beta/") {
		a.beta.Add(1)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	name := c.String()
	if a.mu.results[name] == nil {
		a.mu.results[name] = map[int]int{}
	}
	a.mu.results[name][status]++
	if costs[2] {
		a.mu.slow = append(a.mu.slow[max(0, len(a.mu.slow)-20):], fmt.Sprintf("%s %.100s %.100q", r.method, r.target, r.body))
	}
	return status, costs
}

// checkCoverage checks that the member has responded to each call, and that most requests were valid.
func (c *catalog) checkCoverage(t *testing.T) {
	all, invalid, succeeded, validated := 0, 0, 0, 0
	for _, one := range c.calls {
		results, best := c.mu.results[one.String()], 0
		for status, n := range results {
			switch all += n; {
			case status == http.StatusBadRequest:
				invalid += n
			case status/100 == 2:
				best = 2
			case status != 0 && status != http.StatusUnauthorized && status != http.StatusTooManyRequests:
				best = max(best, 1)
			}
		}
		succeeded, validated = succeeded+best/2, validated+min(best, 1)
		if len(results) <= min(results[0], 1) {
			t.Errorf("%v was never attacked, or never responded", one)
		}
		if one.etcd && one.rpc == nil && best < 2 {
			t.Errorf("%v never succeeded: %v", one, results)
		}
	}
	t.Logf("%d probes, of which %d were invalid; of %d calls, %d got past validation, and %d succeeded",
		all, invalid, len(c.calls), validated, succeeded)
	if c.beta.Load() == 0 {
		t.Error("no request succeeded at /v3beta/")
	}
	if invalid > all/3 || validated < len(c.calls)*9/10 || succeeded < len(c.calls)*2/5 {
		t.Error("too few requests get past validation; improve generator.scalar")
	}
}

// pause is an empty part of a body that blocks until the channel is closed.
type pause <-chan struct{}

func (p pause) Read([]byte) (int, error) { <-p; return 0, io.EOF }

// volley sends many variants of a request at once, for up to three seconds. Their bodies may stall and then continue
// all at the same time, or never end. Their responses are read at once, slowly, or never.
func (a *intruder) volley(variant func(int) request) {
	requests := []request{variant(0)}
	size, protocol := len(requests[0].body)+len(requests[0].target), requests[0].protocol
	n := pick(a.rand, map[string][]int{"http/1.1": {20, 100, 300}, "h2": {20, 300, 3000}}[protocol])
	for n = min(n, 48<<20/size); len(requests) < min(n, 16<<20/size, 100); {
		requests = append(requests, variant(len(requests)))
	}
	lasts := min(time.Until(a.until), time.Duration(1000+a.rand.IntN(2000))*time.Millisecond)
	ctx, cancel := context.WithTimeout(context.Background(), lasts)
	defer cancel()
	stall, cancel := context.WithTimeout(ctx, pick(a.rand, []time.Duration{0, 0, lasts / 2, lasts / 2, lasts}))
	defer cancel()
	sent, open := pick(a.rand, []float64{0, .5, .9999}), a.rand.IntN(4) == 0
	perRead := pick(a.rand, []time.Duration{0, 50 * time.Millisecond, time.Hour, time.Hour})
	var transports []*http.Transport
	for range pick(a.rand, []int{1, 10}) {
		transports = append(transports, newTransport(ctx, protocol, map[bool]int{true: 1 << 10}[perRead > 0]))
	}
	together(n, func(i int) {
		r := requests[i%len(requests)]
		cut, length := int(sent*float64(len(r.body))), len(r.body)
		body := io.MultiReader(strings.NewReader(r.body[:cut]), pause(stall.Done()), strings.NewReader(r.body[cut:]))
		if open {
			body, length = io.MultiReader(body, pause(ctx.Done())), -1
		}
		resp, err := r.send(ctx, transports[i%len(transports)], body, length)
		if err != nil {
			return
		}
		defer resp.Body.Close()
		for err == nil {
			select {
			case <-ctx.Done():
				return
			case <-time.After(perRead):
				_, err = io.CopyN(io.Discard, resp.Body, 16<<10)
			}
		}
	})
}
