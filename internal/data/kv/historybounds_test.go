//go:build long

package kv

import (
	"fmt"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// TestHistoryBounds uses the default limits.
func TestHistoryBounds(t *testing.T) {
	s := NewState()
	value := make([]byte, 1<<20)
	for range 200 {
		s.Apply(s.Applied()+1, &Batch{Commands: []Command{{Op: OpPut, Key: "large", Value: value}}}, nil)
	}
	check(t, s)
	if recent := s.Revision() - s.History().Released(); recent != 7 {
		t.Errorf("%d events are not archived", recent)
	}
	b := Batch{}
	for i := range 1000 {
		b.Commands = append(b.Commands, put(fmt.Sprint(i), ""))
	}
	for range history.MaxRecentBytes/72/1000 + 1 {
		s.Apply(s.Applied()+1, &b, nil)
	}
	check(t, s)
	h := s.History()
	recent := 0
	h.Events(h.Released()+1, func(e history.Event) bool {
		recent += 72 + len(record.New(&e.Prev))
		return true
	})
	if recent > history.MaxRecentBytes || recent < history.MaxRecentBytes-100 || h.Compacted() != 0 {
		t.Errorf("%d bytes of recent events, compacted %d", recent, h.Compacted())
	}
}
