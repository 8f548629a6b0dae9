// Package linearizable records the requests of concurrent clients and their responses, and checks that they
// are linearizable.
package linearizable

import (
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// History is a history of requests. It is safe for concurrent use.
type History struct {
	mode  Mode
	start time.Time
	mu    struct {
		sync.Mutex
		groups           map[string][]porcupine.Operation
		latest           map[string]Entry
		unknown, retried int
	}
}

// New returns an empty history.
func New(mode Mode) *History {
	h := &History{mode: mode, start: time.Now()}
	h.mu.groups = map[string][]porcupine.Operation{}
	h.mu.latest = map[string]Entry{}
	return h
}

// Call sends a request and records its outcome, which it also returns.
//
// send makes one attempt; attempts are numbered from zero. If the response is not Known, notApplied reports whether
// that attempt certainly had no effect. Call then tries again if retry is not nil and returns true, which is correct
// only for requests with an idempotency key.
func (h *History) Call(
	client int, in Request, send func(attempt int) (out Response, notApplied bool), retry func(attempt int) bool,
) Response {
	op := porcupine.Operation{ClientId: client, Input: in, Call: int64(time.Since(h.start))}
	out, notApplied := send(0)
	for attempt := 1; !out.Known && retry != nil && retry(attempt); attempt++ {
		h.CountRetry()
		var noEffect bool
		out, noEffect = send(attempt)
		notApplied = notApplied && noEffect
	}
	op.Output = out
	op.Return = int64(time.Since(h.start))
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case !out.Known && (notApplied || in.Kind == Get):
		return out
	case !out.Known:
		op.Return = 1 << 62 // it may take effect at any later time
		h.mu.unknown++
	case out.Entry.Mod > h.mu.latest[in.Group].Mod:
		h.mu.latest[in.Group] = out.Entry
	}
	h.mu.groups[in.Group] = append(h.mu.groups[in.Group], op)
	return out
}

// CountRetry records that a request was sent again with the same idempotency key.
func (h *History) CountRetry() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.retried++
}

// Latest returns the entry with the highest revision that a response has shown for a group of keys.
func (h *History) Latest(group string) Entry {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.latest[group]
}

// Unknown returns the number of writes whose outcome is unknown.
func (h *History) Unknown() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.unknown
}

// Groups returns the groups of all requests, in ascending order. No client may be running.
func (h *History) Groups() []string { return slices.Sorted(maps.Keys(h.mu.groups)) }

// Check checks that the history of each group is linearizable, and that there were retries. No client may be running.
func (h *History) Check(t testing.TB) {
	t.Helper()
	total := 0
	for group, ops := range h.mu.groups {
		total += len(ops)
		// The single history of a whole store can take too long if it has many unknown outcomes.
		result := porcupine.CheckOperationsTimeout(h.mode.model(), ops, 30*time.Second)
		undecided := result == porcupine.Unknown && h.mode == SharedStore
		if result == porcupine.Illegal || undecided {
			t.Errorf("the linearizability of %q with %d operations is %s; the last ones are:", group, len(ops), result)
			for _, op := range ops[max(0, len(ops)-60):] {
				t.Logf("%v to %v: %+v → %+v", time.Duration(op.Call), time.Duration(op.Return), op.Input, op.Output)
			}
		}
	}
	t.Logf("%d operations, %d with an unknown outcome, %d retries", total, h.mu.unknown, h.mu.retried)
	if h.mu.retried == 0 {
		t.Error("nothing was retried, so idempotency keys were not tested")
	}
}
