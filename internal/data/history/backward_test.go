package history

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"pontoon/internal/data/record"
)

// A revision may start and end anywhere in a page, and may fill several pages.
func TestBackwardAcrossPages(t *testing.T) {
	sizes := []int{1, 1, pageSize / 3, pageSize}
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		var b block
		var want [][]string
		for revision := int64(2); revision < 12; revision++ {
			var keys []string
			for i := range 1 + random.IntN(5) {
				key := fmt.Sprint(revision, "/", i)
				size := sizes[random.IntN(len(sizes))]
				e := record.Entry{Key: key, Value: make([]byte, size), CreateRevision: 1, ModRevision: 1, Version: 1}
				prev := record.New(&e)
				e.Value = append(e.Value, bytes.Repeat([]byte("v"), size)...) // the patch is stored in the page
				e.ModRevision = revision
				e.Version = 2
				b.add(&event{revision: revision, prev: prev, next: record.New(&e)})
				keys = append(keys, key)
			}
			want = slices.Insert(want, 0, keys)
		}

		var got [][]string
		for events, rest := range b.backward {
			r := Revision{Number: events[0].revision, block: &b, packed: events, rest: rest}
			var keys []string
			for c := range r.Changes {
				keys = append(keys, c.Key)
			}
			got = append(got, keys)
		}
		if len(b.pages) == 0 || !slices.EqualFunc(got, want, slices.Equal) {
			t.Fatalf("seed %d, %d full pages: got %q, want %q", seed, len(b.pages), got, want)
		}
	}
}
