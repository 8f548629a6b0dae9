// Package differences sends the same requests to etcd and to Pontoon, and compares the responses. There is no model:
// etcd's response is considered correct. accepted_test.go lists the accepted differences.
//
//	make etcd SUITE=differences                              the same requests each time
//	make etcd SUITE='differences -seed=7 -steps=1000000'     other random requests, and more of them
//
// The test prints each difference with the fewest requests that cause it, in the format of requests.txt.
package differences

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"iter"
	"math/rand/v2"
	"strings"
	"testing"

	"pontoon/tests/etcd/launch"
	"pontoon/tests/etcd/node"
)

var (
	seed  = flag.Uint64("seed", 1, "seed of the first random sequence; the next one uses the next number")
	steps = flag.Int("steps", 3000, "number of random requests")
)

//go:embed requests.txt
var fixedRequests string

// pair has the two servers that are compared.
type pair struct{ etcd, pontoon *server }

func start(t *testing.T) *pair {
	etcd := launch.Single(t, "", "--unsafe-no-fsync", "--bcrypt-cost=4", "--log-level=error")
	return &pair{connect(t, etcd.ClientURL), connect(t, node.Start(t))}
}

// both calls f for both servers at the same time.
func both[T any](p *pair, f func(s *server) T) (etcd, pontoon T) {
	done := make(chan T)
	go func() { done <- f(p.etcd) }()
	pontoon = f(p.pontoon)
	return <-done, pontoon
}

// differences sends a sequence of requests to empty stores, and returns the differences between the responses.
func (p *pair) differences(all []request) iter.Seq2[*difference, error] {
	return func(yield func(*difference, error) bool) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		if a, b := both(p, func(s *server) error { return s.reset(ctx) }); a != nil || b != nil {
			yield(nil, errors.Join(a, b))
			return
		}
		for i, r := range all {
			etcd, pontoon := both(p, func(s *server) response { return s.do(r) })
			if d := compare(r, etcd, pontoon); d != nil {
				d.request = i
				if !yield(d, nil) {
					return
				}
			}
			if (etcd.err == "") != (pontoon.err == "") && !r.onlyCreatesWatch() {
				return // from here on, the stores differ
			}
		}
	}
}

// first returns the first difference, or nil.
func (p *pair) first(all []request) (*difference, error) {
	for d, err := range p.differences(all) {
		return d, err
	}
	return nil, nil
}

func TestRandomRequests(t *testing.T) { start(t).compareRandom(t, generator.sequence) }

// compareRandom sends random sequences, and reports each kind of difference once.
func (p *pair) compareRandom(t *testing.T, sequence func(generator) []request) {
	kinds := map[string]bool{}
	for n, sent := *seed, 0; sent < *steps; n++ {
		all := sequence(generator{rand.New(rand.NewPCG(n, 0))})
		sent += len(all)
		d, err := p.first(all)
		if err != nil {
			t.Fatalf("could not send the requests of seed %d: %v", n, err)
		}
		if d == nil || kinds[d.kind] {
			continue
		}
		kinds[d.kind] = true
		t.Errorf("%s\nTo repeat it: make etcd SUITE='differences -run=%s -seed=%d -steps=1'",
			p.reduce(all, d), t.Name(), n)
		if len(kinds) == 20 {
			t.Fatal("there are too many differences")
		}
	}
}

// TestFixedRequests sends the sequences of requests.txt.
func TestFixedRequests(t *testing.T) {
	p := start(t)
	for text := range strings.SplitSeq(fixedRequests, "\n\n") {
		var all []request
		for line := range strings.Lines(text) {
			if strings.HasPrefix(line, "#") {
				continue
			}
			r, err := parse(strings.TrimSpace(line))
			if err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			all = append(all, r)
		}
		for d, err := range p.differences(all) {
			if err != nil {
				t.Fatalf("%s: %v", text, err)
			}
			t.Error(d.text(all[d.request : d.request+1]))
		}
	}
}

// text describes a difference and the requests that cause it.
func (d *difference) text(requests []request) string {
	var out strings.Builder
	fmt.Fprintf(&out, "%s\n\n", d.kind)
	for _, r := range requests {
		fmt.Fprintln(&out, r)
	}
	fmt.Fprintf(&out, "\netcd:    %s\nPontoon: %s\n", shorten(d.etcd), shorten(d.pontoon))
	return out.String()
}

func shorten(fields []string) string {
	if len(fields) > 8 {
		fields = append(fields[:8:8], fmt.Sprintf("and %d more", len(fields)-8))
	}
	return strings.Join(fields, "\n         ")
}
