package kv

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// readBlock reads a snapshot with correct checksums, whose archive has one page with two events for revisions 2 and 3.
// Its only key was written at revision 1, with a value of five bytes.
func readBlock(t *testing.T, events []byte) (*State, error) {
	t.Helper()
	withEvents := func(events []byte) *State {
		s := NewState()
		s.revision = 3
		base := record.New(&record.Entry{Key: "k", Value: []byte("value"), CreateRevision: 1, ModRevision: 1, Version: 1})
		totals := blockTotals{last: 3, events: 2}
		s.history.archive.append(newBlock(totals, []string{"app"}, []record.Record{base}, []page{{2, events}}))
		return s
	}

	// WriteSnapshot needs valid events, so replace its last two parts afterward.
	parts := split(snapshot(t, nil, withEvents(validEvents)))
	var encodedPage, encodedHash codec.Coder
	(&page{2, events}).code(&encodedPage)
	new(digest(withEvents(events).Hash())).code(&encodedHash)
	parts = append(parts[:len(parts)-2], part(partPage, encodedPage.Encoded()...), part(partHash, encodedHash.Encoded()...))

	_, s, err := ReadSnapshot(bytes.NewReader(forge(parts[0], parts[1:]...)))
	return s, err
}

// validEvents change "value" to "vXue", and then delete the key.
var validEvents = []byte{0, 0, 0, 0, 8, 0, 1, 0, 1, 2, 1, 'X', 1, 0, 0, 12, 0}

func TestInvalidBlocks(t *testing.T) {
	if _, err := readBlock(t, validEvents); err != nil {
		t.Fatal(err)
	}
	with := func(at int, b byte) []byte { return slices.Replace(slices.Clone(validEvents), at, at+1, b) }
	for name, events := range map[string][]byte{
		"no events":                    nil,
		"truncated":                    validEvents[:15],
		"revisions out of order":       with(0, 2),
		"unknown key":                  with(1, 1),
		"event longer than its page":   with(4, 99),
		"unknown author":               with(2, 1),
		"patch keeps too much":         with(8, 6),
		"patch skips too much":         with(9, 5),
		"patch lacks bytes":            with(10, 2),
		"revision after the last one":  with(12, 2),
		"link into the previous event": with(15, 3),
		"deleted twice":                {0, 0, 0, 0, 0, 1, 0, 0, 5, 0},
	} {
		if _, err := readBlock(t, events); !errors.Is(err, codec.ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Each block is either rejected, or can be read.
func FuzzBlock(f *testing.F) {
	f.Add(validEvents)
	f.Fuzz(func(t *testing.T, events []byte) {
		s, err := readBlock(t, events)
		if err != nil {
			return
		}
		for c := range s.History().Revisions(0) {
			if c.In(record.SingleKey("k")).Len() != c.Len() {
				t.Errorf("revision %d has events of other keys", c.Revision())
			}
		}
	})
}

// The hash of a state does not include the key of an event that created it.
func TestEventOfUnknownKey(t *testing.T) {
	s := NewState()
	apply(t, s, put("k", "v"))
	s.history.events[0].next = record.Pivot("unknown")
	if _, _, err := ReadSnapshot(bytes.NewReader(snapshot(t, nil, s))); !errors.Is(err, codec.ErrCorrupt) {
		t.Errorf("got %v", err)
	}
}

// fillPages adds an event for each key, which fills a page.
func fillPages(s *block, revision int64, keys ...string) {
	for _, key := range keys {
		e := record.Entry{Key: key, CreateRevision: 1, ModRevision: 1, Version: 1}
		prev := record.New(&e)
		e.Value, e.ModRevision, e.Version = bytes.Repeat([]byte(key), pageSize), revision, 2
		s.add(&event{revision: revision, prev: prev, next: record.New(&e)})
	}
}

// keysFrom returns the keys of the events from a revision on.
func keysFrom(s *block, revision int64) string {
	var keys strings.Builder
	for e := range s.from(revision) {
		keys.WriteString(s.unpack(e).key())
	}
	return keys.String()
}

func TestRevisionOnSeveralPages(t *testing.T) {
	var s block
	fillPages(&s, 2, "a")
	fillPages(&s, 3, "b", "c", "d")
	if got := keysFrom(&s, 3); got != "bcd" {
		t.Errorf("revision 3 has the keys %q", got)
	}
}

func TestBlockClonesHaveTheirOwnPages(t *testing.T) {
	s := block{pages: make([]page, 0, 10)}
	fillPages(&s, 2, "a")
	clone := s.clone()
	fillPages(&s, 4, "b", "c")
	fillPages(&clone, 3, "x", "y")
	if got := keysFrom(&s, 4); got != "bc" {
		t.Errorf("revision 4 has the keys %q", got)
	}
}

// Reading one version of a key does not unpack the others.
func TestVersionsAreUnpackedOnDemand(t *testing.T) {
	s := NewState()
	apply(t, s, smallBlocks(1000))
	apply(t, s, slices.Repeat([]Command{put("k", "v")}, 100)...)
	if n := testing.AllocsPerRun(10, func() {
		s.History().Before("k", 2)
		s.History().KeyEvents("k", func(e Event) bool { return e.Revision == 100 })
	}); n > 20 {
		t.Errorf("%v allocations", n)
	}
}

// A block stays until all of its revisions are dropped, but its dropped revisions must not be returned.
func TestDropWithinBlock(t *testing.T) {
	s := NewState()
	apply(t, s, smallBlocks(100))
	apply(t, s, put("k", "1"), put("k", "2"), put("k", "3"), dropThrough(1))
	if b := s.history.archive.block(0); b.first != 1 || b.last != 2 {
		t.Fatalf("the block has the revisions %d to %d", b.first, b.last)
	}
	var got []int64
	s.History().KeyEvents("k", func(e Event) bool {
		got = append(got, e.Revision)
		return true
	})
	if !slices.Equal(got, []int64{3, 2}) {
		t.Errorf("the key has the revisions %v", got)
	}
}
