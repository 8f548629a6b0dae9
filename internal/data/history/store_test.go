package history

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"testing"

	"pontoon/internal/data/record"
	"pontoon/internal/testing/effort"
)

// The tests in this package need the internals of the history. Those in package kv drive it with commands, and compare
// it with a model.

func TestMain(m *testing.M) {
	_ = flag.Set("rapid.checks", fmt.Sprint(effort.Pick(15, 150))) // a valid number, so there is no error
	effort.Main(m)
}

type entries map[string]record.Record

func (e entries) Lookup(key string) record.Record { return e[key] }

// store is a minimal owner of a Recorder. It never shortens the history.
type store struct {
	Recorder
	entries  entries
	revision int64
	data     int64
}

func newStore(limits Limits) *store {
	return &store{Recorder: NewRecorder(Retention{Limits: limits}), entries: entries{}}
}

// smallBlocks limits both the recent events and the blocks to about size bytes.
func smallBlocks(size int64) Limits { return Limits{Total: 80 * size, Block: size, Recent: size} }

// put writes each value at a revision of its own.
func (s *store) put(key string, values ...string) {
	for _, value := range values {
		s.revision++
		prev := s.entries[key]
		next := record.New(&record.Entry{
			Key:            key,
			Value:          []byte(value),
			CreateRevision: cmp.Or(prev.Entry().CreateRevision, s.revision),
			ModRevision:    s.revision,
			Version:        prev.Entry().Version + 1,
		})
		s.entries[key] = next
		s.Add(prev, next)
		s.Finish(s.revision, AuthorRoot)
		s.Archive(s.data)
		s.data += next.Memory() - prev.Memory()
	}
}

func (s *store) read() History { return s.History(s.revision, s.data) }

// intact reports whether the history still matches its digest when it is encoded.
func (s *store) intact() bool {
	e := NewEncoder(&s.Recorder)
	for section := range Times + 1 {
		for range e.Encode(section) {
		}
	}
	return e.Digest() == s.Digest()
}

// reload encodes and decodes the history.
func (s *store) reload() (*store, error) {
	e := NewEncoder(&s.Recorder)
	var d Decoder
	for section := range Times + 1 {
		for part := range e.Encode(section) {
			if err := d.Decode(section, part); err != nil {
				return nil, err
			}
		}
	}
	for _, r := range s.entries {
		d.Share(r)
	}
	r, err := d.Finish(s.Retention(), s.revision, s.entries)
	return &store{Recorder: r, entries: s.entries, revision: s.revision, data: s.data}, err
}

// check returns an error if the history is inconsistent.
func (s *store) check() error {
	if !s.intact() {
		return errors.New("the digest is wrong")
	}
	decoded, err := s.reload()
	if err != nil {
		return err
	}
	return s.Check(&decoded.Recorder)
}

// full returns a store with both recent and archived events.
func full(t *testing.T) *store {
	s := newStore(smallBlocks(250))
	s.put("a", "stays")
	s.put("b", "a long value", "a longer value", "the last value")
	s.put("c", "1", "2", "3", "4")
	if err := s.check(); err != nil || s.archive.len() == 0 {
		t.Fatalf("%d blocks: %v", s.archive.len(), err)
	}
	return s
}
