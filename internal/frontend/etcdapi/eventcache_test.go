package etcdapi

import (
	"bytes"
	"math"
	"strings"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// All watches share an encoded event, unless only some of them get the previous entry.
func TestEventCache(t *testing.T) {
	var c eventCache
	event := func(revision int64, value string) *history.Event {
		return &history.Event{
			Revision: revision, Entry: record.Entry{Key: "a", Value: []byte(value), ModRevision: revision},
			Prev: record.Entry{Key: "a", Value: []byte("old"), ModRevision: 1},
		}
	}
	first := c.encode(event(2, "new"), false)
	if again := c.encode(event(2, "new"), false); &again[0] != &first[0] {
		t.Error("the event was encoded twice")
	}
	if prev := c.encode(event(2, "new"), true); !bytes.Contains(prev, []byte("old")) || bytes.Contains(first, []byte("old")) {
		t.Errorf("with the previous entry %q, without %q", prev, first)
	}
	if next := c.encode(event(3, "newer"), false); !bytes.Contains(next, []byte("newer")) {
		t.Errorf("the next event is %q", next)
	}
	for i := range int64(40) {
		c.encode(event(4+i, string(make([]byte, maxEncoded/10))), false)
		if c.mu.size > maxEncoded || len(c.mu.events) > 12 {
			t.Fatalf("%d events with %d bytes", len(c.mu.events), c.mu.size)
		}
	}
}

// The buffer for an event is large enough, and has hardly any padding.
func TestEncodedSize(t *testing.T) {
	const maxPadding = 20
	small := record.Entry{Key: "k", ModRevision: 1}
	large := record.Entry{
		Key:            strings.Repeat("k", 200),
		Value:          make([]byte, 1<<21),
		CreateRevision: math.MaxInt64,
		ModRevision:    math.MaxInt64,
		Version:        math.MaxInt64,
		Lease:          math.MaxInt64,
	}
	events := []history.Event{{Entry: small}, {Entry: small, Prev: small}, {Entry: large, Prev: large, Deleted: true}}
	for i, e := range events {
		for _, prev := range []bool{false, true} {
			padding := encodedSize(&e, prev) - len(appendEvent(nil, &e, prev))
			if padding < 0 || padding > maxPadding {
				t.Errorf("event %d, prev %t: %d bytes of padding", i, prev, padding)
			}
		}
	}
}
