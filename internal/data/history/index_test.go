package history

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"pontoon/internal/data/record"
)

func expandAll(Event, int) (next, prev bool) { return true, true }

// checkScan compares Scan with a filter over all events.
func checkScan(t *testing.T, h History, from int64, spans ...record.Span) {
	t.Helper()
	collect := func(list *[]string) func(Event) bool {
		return func(e Event) bool {
			if slices.ContainsFunc(spans, func(s record.Span) bool { return s.Contains(e.Entry.Key) }) {
				*list = append(*list, fmt.Sprintf("%d %s=%s", e.Revision, e.Entry.Key, e.Entry.Value))
			}
			return true
		}
	}
	var got, want []string
	h.Scan(from, spans, expandAll, collect(&got))
	h.Events(from, collect(&want))
	if !slices.Equal(got, want) {
		t.Errorf("the events of %q from revision %d are %q, want %q", spans, from, got, want)
	}
}

// Histories of different ages, and those of clones, share indexes. Each must see exactly its own events.
func TestSearchMatchesFilter(t *testing.T) {
	for _, recent := range []int64{0, 2000} { // clones diverge in a block, or in the list
		searchAtRandom(t, Limits{Total: 1 << 20, Block: 2000, Recent: recent})
	}
}

func searchAtRandom(t *testing.T, limits Limits) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	key := func() string { return fmt.Sprint(random.IntN(30)) }
	stores := []*store{newStore(limits)}
	var histories []History

	for step := 0; step < 400 && !t.Failed(); step++ {
		s := stores[random.IntN(len(stores))]
		switch random.IntN(40) {
		case 0, 1, 2:
			stores = []*store{s, {s.Clone(), maps.Clone(s.entries), s.revision, s.data}}
		case 3:
			s.Drop(s.revision / 2)
		}

		var readers sync.WaitGroup
		histories = append(histories, s.read())
		for range 8 {
			h := histories[len(histories)-1-random.IntN(min(len(histories), 10))]
			from := random.Int64N(h.Revision() + 2)
			spans := []record.Span{record.SingleKey(key()), record.Prefix(key()), {Start: key(), End: key()}, {Start: key()}}
			spans = spans[:1+random.IntN(len(spans))]
			readers.Go(func() { checkScan(t, h, from, spans...) })
		}
		s.put(key(), fmt.Sprint(step))
		readers.Wait()
	}
}

// Repeated searches stop reading the events of other keys, also after a restart, and after more of them were added.
func TestSearchSkipsOtherKeys(t *testing.T) {
	s := newStore(smallBlocks(100_000))
	s.put("setting", "old")
	for round := range 3 {
		for i := range 2 * maxLookup {
			s.put(fmt.Sprint("other/", i%100), "")
		}
		s.put("setting", "new")
		if round == 2 {
			reloaded, err := s.reload()
			if err != nil {
				t.Fatal(err)
			}
			s = reloaded
		}

		var read int
		for range 10 * scansPerSort {
			read = 0
			s.read().Scan(1, []record.Span{record.SingleKey("setting")}, expandAll, func(Event) bool {
				read++
				return true
			})
		}
		if want := round + 2; read != want {
			t.Errorf("round %d: the last search read %d events, want %d", round, read, want)
		}
		checkScan(t, s.read(), 1, record.Prefix("other/")) // too many for a lookup
	}
}

// Repeated reads of a few keys at an old revision index the blocks, and get the same result with the index as without.
// Reads of many keys do not build an index, because they cannot use it.
func TestRewindIndexesOnlyForFewKeys(t *testing.T) {
	s := newStore(Limits{Total: 1 << 30, Block: 1 << 30})
	s.put("few/a", "old")
	revision := s.revision
	for i := range maxLookup + 1 {
		s.put(fmt.Sprint("many/", i), "")
	}
	s.put("few/a", "new", "newer")
	s.put("few/b", "new")

	rewind := func(prefix string) (steps []string) {
		for step := range s.read().Rewind(revision, record.Prefix(prefix)) {
			if step.Delete {
				steps = append(steps, "delete "+step.Record.Key())
			} else {
				steps = append(steps, fmt.Sprintf("put %s=%s", step.Record.Key(), step.Record.Entry().Value))
			}
		}
		return steps
	}
	indexed := func() bool { return s.archive.last.index.mu.sorted != nil }

	for range 2 * scansPerSort {
		if got := len(rewind("many/")); got != maxLookup+1 {
			t.Fatalf("rewinding many/ took %d steps, want %d", got, maxLookup+1)
		}
	}
	if indexed() {
		t.Error("rewinding many/ indexed the block, want no index")
	}

	want := []string{"put few/a=old", "delete few/b"}
	for range 2 * scansPerSort {
		if got := rewind("few/"); !slices.Equal(got, want) {
			t.Fatalf("the steps that rewind few/ are %q, want %q (indexed: %t)", got, want, indexed())
		}
	}
	if !indexed() {
		t.Error("rewinding few/ did not index the block, want an index")
	}
}
