package kv

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
)

// Check verifies that the parts of the state are consistent with each other. It writes a snapshot,
// which contains no derived data, creates a second state from it, and compares the derived data:
// order, sums, counts and links. It needs as much additional memory as the state. The error names
// the part that differs.
func (s *State) Check() error {
	var file bytes.Buffer
	if err := WriteSnapshot(&file, nil, s); err != nil {
		return err
	}
	_, rebuilt, err := readSnapshot(&file, s.history.NewDecoder())
	if err != nil {
		return err
	}

	for _, part := range []struct {
		name    string
		derived func(*State) any
	}{
		{"number of entries", func(s *State) any { return s.items.Len() }},
		{"bytes of entries", func(s *State) any { return s.bytes }},
		{"leases", func(s *State) any { return s.leases.byID.Values() }},
		{"attached keys", func(s *State) any { return s.leases.keys.Items() }},
		{"waiting leases", func(s *State) any { return s.leases.due.waiting.Items() }},
		{"running leases", func(s *State) any { return s.leases.due.running.Items() }},
		{"waiting results", func(s *State) any { return s.idempotency.due.waiting.Items() }},
		{"running results", func(s *State) any { return s.idempotency.due.running.Items() }},
		{"bytes of results", func(s *State) any { return s.idempotency.bytes }},
		{"memory", func(s *State) any { return s.Memory() }},
		{"tombstones", func(s *State) any { return s.idempotency.tombstoneSet.Keys() }},
		{"waiting tokens", func(s *State) any { return s.tokens.due.waiting.Items() }},
		{"running tokens", func(s *State) any { return s.tokens.due.running.Items() }},
		{"usage of tokens", func(s *State) any { return s.Tokens() }},
		{"leases of tokens", func(s *State) any { return s.leases.byPrincipal.of.Values() }},
	} {
		got, want := part.derived(s), part.derived(rebuilt)
		if !reflect.DeepEqual(got, want) {
			return fmt.Errorf("kv: check: %s: got %v, expected %v", part.name, got, want)
		}
	}

	if err := s.history.Check(&rebuilt.history); err != nil {
		return fmt.Errorf("kv: check: %w", err)
	}
	if len(s.leases.orphans) > 0 {
		return errors.New("kv: check: a command was not completed")
	}
	return nil
}
