package undo

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/data/history"
)

func largeKey(i int) string { return fmt.Sprintf("k/%05d", i) }

// largeScript has revisions that end around the end of a keyBatch, and span several pages of the archive. Small ones
// lie between them. Each revision deletes some of the keys that exist, and writes others.
func largeScript(random *rand.Rand) string {
	var lines []string
	exists := map[int]bool{}
	for _, size := range []int{2*maxBatchKeys + 1, 1, maxBatchKeys - 1, maxBatchKeys, 2, maxBatchKeys + 1, 1} {
		line := []string{"0", "al"}
		for i := range size {
			exists[i] = !exists[i] || random.IntN(2) == 0
			if exists[i] {
				line = append(line, fmt.Sprintf("%s=%x%x", largeKey(i), random.Uint64(), random.Uint64()))
			} else {
				line = append(line, "-"+largeKey(i))
			}
		}
		lines = append(lines, strings.Join(line, " "))
	}
	return strings.Join(lines, ";")
}

func TestLargeRevisions(t *testing.T) {
	script := largeScript(rand.New(rand.NewPCG(1, 2)))
	recent := newLog(newState(t, script, false))
	archived := newLog(newState(t, script, true))
	if !slices.Equal(allChanges(archived.History), allChanges(recent.History)) {
		t.Error("the archive has other changes than the recent events")
	}

	err := archived.backward(Range{Last: archived.History.Revision()}, func(r *revision) bool {
		checkSkip(t, r)
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
}

func allChanges(h history.History) (all []string) {
	for r := range h.Backward(h.Revision()) {
		for c := range r.Changes {
			all = append(all, fmt.Sprint(r.Number, r.Author, c.Key, c.Deleted, c.Created(), c.Leased()))
		}
	}
	return all
}

// checkSkip checks that skipping a revision in batches has the same effect as skipping one key at a time.
func checkSkip(t *testing.T, r *revision) {
	var g grouper
	const batch = maxBatchKeys
	for _, i := range []int{0, 1, batch - 2, batch - 1, batch, 2*batch - 1, 2 * batch} {
		for _, key := range []string{largeKey(i), largeKey(i) + "x", largeKey(i)[:6]} {
			g.start(pattern{puts: true}, key)
			g.start(pattern{deletes: true}, key)
		}
	}
	g.skipInOtherRows(r, nil)

	for _, got := range g.open {
		want := row{key: got.key, nearest: -1}
		for c := range r.changes {
			if c.Deleted {
				want.note(want.deleted)
				want.deleted = c.Key
			} else if got.pattern.puts {
				want.note(c.Key)
			}
		}
		if got.nearest != want.nearest || got.deleted != want.deleted {
			t.Errorf("revision %d, key %s, %+v: got %d and %q, want %d and %q",
				r.Number, got.key, got.pattern, got.nearest, got.deleted, want.nearest, want.deleted)
		}
	}
}
