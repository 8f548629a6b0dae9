package handshake

// Two exhaustive searches check this package. Both run the real Handshake and StartLog (machine_test.go):
//
//   - handshake_test.go has two members without raft, and a network that delays, duplicates and loses messages.
//   - cluster_test.go has up to five members with a model of raft (raft_test.go), and a simpler network.
//
// defects_test.go shows that the searches fail if any part of the rule is disabled. large_test.go has wider bounds;
// "make sim" runs it. This file contains what the searches share.

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/effort"
)

func TestMain(m *testing.M) { effort.Main(m) }

// An action is a step that a model may take from its current state. take reports whether the step was possible.
type action struct {
	name string
	take func() bool
}

// A violation is a broken invariant.
type violation string

// A milestone is a situation that a search must reach. Without it, the search could pass because nothing happens.
type milestone string

// result is what a search has found. Models record their findings in it while they take steps.
type result struct {
	states    int
	reached   map[milestone]bool
	violation violation // the search stops at the first one
	trace     string    // a shortest sequence of steps that leads to the violation
}

func (r *result) reachIf(condition bool, m milestone) {
	if condition {
		r.reached[m] = true
	}
}

func (r *result) violate(v violation) {
	if r.violation == "" {
		r.violation = v
	}
}

// A search is a model with its bounds.
type search interface {
	run(defect) *result
}

const (
	// maxStates limits the memory of a search. A search that needs more states fails.
	maxStates            = 3_000_000
	incomplete violation = "the search is incomplete, because it has too many states"
)

// explore visits every state that the actions can reach from *state, breadth first. The actions change *state. check
// runs once in each state.
//
// Only the 64-bit hashes of visited states are kept. With maxStates, the probability of a collision is below 1 in a
// million, and each run uses a different seed.
func explore[S interface {
	comparable
	fmt.Stringer
}](r *result, state *S, actions []action, check func()) {
	type origin struct{ parent, action int32 }
	initial, seed := *state, maphash.MakeSeed()
	visited := map[uint64]struct{}{maphash.Comparable(seed, initial): {}}
	origins := []origin{{}} // of all states, in the order of their discovery
	current := int32(0)
	for level := []S{initial}; len(level) > 0; {
		var next []S
		for _, from := range level {
			for i, act := range actions {
				if *state = from; act.take() && *state != from {
					hash := maphash.Comparable(seed, *state)
					if _, ok := visited[hash]; !ok {
						visited[hash] = struct{}{}
						next, origins = append(next, *state), append(origins, origin{current, int32(i)})
						check()
					}
				}
				if r.states = len(origins); r.states > maxStates {
					r.violate(incomplete)
				}
				if r.violation != "" {
					path := []action{act}
					for ; current != 0; current = origins[current].parent {
						path = append(path, actions[origins[current].action])
					}
					*state = initial
					r.trace = replay(path, func() string { return (*state).String() })
					return
				}
			}
			current++
		}
		level = next
	}
}

// replay takes the steps of a path, which is in reverse order, and describes the state after each.
func replay(path []action, describe func() string) string {
	var trace strings.Builder
	for _, act := range slices.Backward(path) {
		act.take()
		fmt.Fprintf(&trace, "%-50s %s\n", act.name, describe())
	}
	return trace.String()
}

// A passingSearch must be complete, find no violation, and reach its milestones.
type passingSearch struct {
	name       string
	search     search
	milestones []milestone
}

// runSearches runs the searches, or only the first one if the race detector is enabled.
func runSearches(t *testing.T, searches []passingSearch) {
	for _, s := range abridged(searches) {
		t.Run(s.name, func(t *testing.T) {
			r := s.search.run(defect{})
			if r.violation != "" {
				t.Fatalf("the search found the violation %q, want none; the steps are:\n%s", r.violation, r.trace)
			}
			for _, m := range s.milestones {
				if !r.reached[m] {
					t.Errorf("in none of the states, %s", m)
				}
			}
			t.Logf("%d states", r.states)
		})
	}
}

// abridged returns only the first case if the race detector is enabled. The searches use a single goroutine.
func abridged[T any](cases []T) []T {
	if effort.Race {
		return cases[:1]
	}
	return cases
}

// expectViolation checks that a search finds one of the wanted violations. With -v, it prints the counterexample.
func expectViolation(t *testing.T, r *result, want ...violation) {
	t.Helper()
	if !slices.Contains(want, r.violation) {
		t.Fatalf("found %q in %d states, want %q\n%s", r.violation, r.states, want, r.trace)
	}
	t.Logf("after %d states, %s:\n%s", r.states, r.violation, r.trace)
}

// Members are named A, B, C and so on. The ID of a member is its index plus 1.
const (
	a = iota
	b
	c
	d
	e
	maxMembers
)

func idOf(index int) uint64   { return uint64(index + 1) }
func indexOf(id uint64) int   { return int(id - 1) }
func nameOf(index int) string { return string(rune('A' + index)) }
