package kv

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

func TestHistoryTrimsWholeRevisions(t *testing.T) {
	s := NewState()
	apply(t, s, limitHistory(0, 224))                   // three events
	apply(t, s, put("a", "1"), put("b", "1"))           // revisions 1, 2
	apply(t, s, then(opPut("a", "2"), opPut("c", "2"))) // revision 3: four events, so revision 1 is dropped
	apply(t, s, put("d", "1"))                          // revision 4: four events again, revision 2 is dropped
	if got := s.History().Compacted(); got != 2 {
		t.Errorf("at revision 4, the history is compacted through revision %d, want 2", got)
	}
	apply(t, s, put("e", "1")) // revision 5: revision 3 is dropped, with both events
	if got, want := fmt.Sprint(events(s, 0)), "[4 put d=1 v1 c4 5 put e=1 v1 c5]"; got != want {
		t.Errorf("at revision 5, the events are %s, want %s", got, want)
	}
	if got := s.History().Compacted(); got != 3 {
		t.Errorf("at revision 5, the history is compacted through revision %d, want 3", got)
	}
	// A revision that exceeds the limit alone leaves an empty history.
	apply(t, s, Command{Op: OpDeleteRange})
	if got := events(s, 0); got != nil {
		t.Errorf("after an oversized revision, the events are %s, want none", got)
	}
	if h := s.History(); h.Compacted() != 6 || h.Revision() != 6 {
		t.Errorf("the empty history is compacted through revision %d of %d, want 6 of 6", h.Compacted(), h.Revision())
	}
	apply(t, s, put("a", ""))
	if got, want := fmt.Sprint(events(s, 0)), "[7 put a= v1 c7]"; got != want {
		t.Errorf("at revision 7, the events are %s, want %s", got, want)
	}
}

// This test is for the race detector: it reads histories and clones while the state changes.
func TestHistoryReadDuringWrites(t *testing.T) {
	t.Run("list", func(t *testing.T) { readDuringWrites(t, history.Limits{Recent: 50_000}) })
	t.Run("archive", func(t *testing.T) { readDuringWrites(t, history.Limits{Total: unlimited, Recent: 5000}) })
	t.Run("full archive", func(t *testing.T) { readDuringWrites(t, history.Limits{Total: 40_000, Recent: 5000}) })
}

func readDuringWrites(t *testing.T, limits history.Limits) {
	s := NewState()
	s.history.SetLimits(limits)
	var readers sync.WaitGroup
	read := func(h history.History) {
		want := h.Compacted() + 1
		for range 3 {
			next := want
			h.Events(0, func(e history.Event) bool {
				if e.Revision != next || string(e.Entry.Value) != fmt.Sprint(next) {
					t.Errorf("got revision %d with value %q, want revision %d", e.Revision, e.Entry.Value, next)
				}
				next++
				return true
			})
			if next != h.Revision()+1 {
				t.Errorf("the last event has revision %d, want %d", next-1, h.Revision())
			}
		}
	}
	for i := range 3000 {
		c := put(fmt.Sprint("k", i%17), fmt.Sprint(i+1))
		s.Apply(uint64(i+1), &Batch{Commands: []Command{c}}, nil)
		if i%100 == 50 {
			h := s.History()
			readers.Go(func() { read(h) })
		}
		if i%500 == 250 {
			clone := s.Clone()
			h := clone.History()
			readers.Go(func() { read(h) })
			readers.Go(func() {
				for j := range 300 {
					clone.Apply(clone.Applied()+1, &Batch{Commands: []Command{put("k", fmt.Sprint(i+2+j))}}, nil)
				}
				read(clone.History())
				if err := clone.Check(); err != nil {
					t.Error(err)
				}
			})
		}
	}
	readers.Wait()
	check(t, s)
}

// A reader that has not come as far as the history drops gets every change nevertheless, whatever drops them.
func TestBeforeDrop(t *testing.T) {
	s := NewState()
	var got []int64
	next := int64(1)
	read := func(h history.History, to int64) {
		if to < next {
			return
		}
		if h.Compacted() >= next {
			t.Errorf("revision %d is missing in a history from %d to %d", next, h.Compacted()+1, h.Revision())
		}
		for c := range h.Revisions(next, 1<<30) {
			got = append(got, c.Revision())
		}
		next = h.Revision() + 1
	}
	s.BeforeDrop(read)
	apply(t, s, limitHistory(0, 224))                                                 // three events
	apply(t, s, put("a", ""), put("b", ""), put("c", ""), put("d", ""), put("e", "")) // revisions 1 to 5
	apply(t, s, Command{Op: OpDeleteRange}, put("a", ""))                             // 6 exceeds the limit alone
	apply(t, s, put("b", ""), dropThrough(7), Command{Op: OpEraseHistory})
	apply(t, s, put("c", ""), Command{Op: OpBumpRevision, Revision: 20}, put("d", ""))
	apply(t, s, limitHistory(0, 0), put("e", ""), put("e", ""))
	apply(t, s.Clone(), put("clone", ""))
	read(s.History(), s.Revision())
	if want := "[1 2 3 4 5 6 7 8 9 21 22 23]"; fmt.Sprint(got) != want {
		t.Errorf("got  %v\nwant %s", got, want)
	}
}

// A full archive drops a block only after the function that was passed to BeforeDrop could read it.
func TestBeforeDropOfBlock(t *testing.T) {
	s := NewState()
	apply(t, s, limitHistory(20_000, 1000))
	var announced int64
	s.BeforeDrop(func(h history.History, to int64) {
		if h.Compacted() != announced {
			t.Errorf("revisions up to %d are gone, but only those up to %d were announced", h.Compacted(), announced)
		}
		announced = to
	})
	command := put("k", strings.Repeat("v", 1000))
	for range 100 {
		s.Apply(s.Applied()+1, &Batch{Commands: []Command{command}}, nil)
	}
	h := s.History()
	if h.Compacted() == 0 || countBlocks(s) == 0 {
		t.Fatalf("the test needs a full archive, but has %d blocks after revision %d", countBlocks(s), h.Compacted())
	}
	if announced != h.Compacted() {
		t.Errorf("revisions up to %d are gone, but only those up to %d were announced", h.Compacted(), announced)
	}
}

func TestChanges(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"), put("b", "1"), put("c", "1"))
	apply(t, s, then(opPut("b", "2"), opDel(record.SingleKey("a")), opPut("d", "2"), opDel(record.SingleKey("c"))))
	show := func(c history.Changes) (text string) {
		for e := range c.Events() {
			text += e.Entry.Key
			if e.Deleted {
				text += "-"
			}
		}
		return text
	}
	for c := range s.History().Revisions(4, 1<<30) {
		puts, deletes := c.Split()
		for _, row := range []struct {
			c    history.Changes
			want string
		}{
			{c, "a-bc-d"}, {puts, "bd"}, {deletes, "a-c-"}, {c.Clone(), "a-bc-d"},
			{c.In(record.Span{}), "a-bc-d"}, {c.In(between("b", "d")), "bc-"},
			{c.In(record.SingleKey("c")), "c-"}, {c.In(between("x", "")), ""},
			{c.In(between("c", "b")), ""}, {c.In(between("", "a")), ""},
		} {
			if got := show(row.c); got != row.want {
				t.Errorf("the selected changes of revision 4 are %q, want %q", got, row.want)
			}
		}
	}
	for c := range s.History().Revisions(3, 1<<30) {
		if puts, deletes := c.Split(); puts.Len() != 1 || deletes.Len() != 0 || c.Revision() != 3 {
			t.Errorf("revision %d has %d puts and %d deletes, want revision 3 with 1 put and no deletes",
				c.Revision(), puts.Len(), deletes.Len())
		}
		break
	}
}

func TestKeyEvents(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"), put("b", "x"), put("a", "2"), del("a"), put("a", "3"), put("b", "y"))
	var got []string
	s.History().KeyEvents("a", func(e history.Event) bool {
		got = append(got, fmt.Sprintf("%d %v %s", e.Revision, e.Deleted, e.Entry.Value))
		return len(got) < 3
	})
	if want := "[5 false 3 4 true  3 false 2]"; fmt.Sprint(got) != want {
		t.Errorf("the last three events of key a (revision, deleted, value) are %v, want %s", got, want)
	}
}

func TestViewErrors(t *testing.T) {
	s := NewState()
	if v, err := s.View(0); err != nil || v.Revision() != 0 || v.Count(record.Span{}) != 0 {
		t.Errorf("empty: %v", err)
	}
	apply(t, s, limitHistory(0, 166)) // two events
	apply(t, s, put("a", "1"), put("a", "2"), put("a", "3"), put("a", "4"))
	for revision, want := range map[int64]error{-1: ErrCompacted, 1: ErrCompacted, 2: nil, 3: nil, 4: nil, 5: ErrFuture} {
		v, err := s.View(revision)
		if !errors.Is(err, want) {
			t.Errorf("revision %d: %v", revision, err)
		}
		if want == nil {
			if e, ok := v.Get("a"); !ok || string(e.Value) != fmt.Sprint(revision) {
				t.Errorf("revision %d: %+v", revision, e)
			}
		}
	}
	if v, err := s.View(0); err != nil || v.Revision() != 4 {
		t.Errorf("present: %v", err)
	}
}

// To list a group, List must not read all of its keys.
func TestListSkipsGroups(t *testing.T) {
	s := NewState()
	b := Batch{}
	for i := range 20_000 {
		b.Commands = append(b.Commands, put(fmt.Sprintf("%02d/%04d", i/1000, i%1000), ""))
	}
	s.Apply(1, &b, nil)
	v, _ := s.View(0)
	for _, reverse := range []bool{false, true} {
		p := Page{}
		l := lister{v: v, q: &Query{Delimiter: "/", Limit: 100, Reverse: reverse}, p: &p}
		l.run()
		if len(p.Prefixes) != 20 || p.More || l.visited != 20 {
			t.Errorf("reverse %v: %d prefixes, %d keys read", reverse, len(p.Prefixes), l.visited)
		}
	}
}

func TestListPages(t *testing.T) {
	s := NewState()
	for _, key := range []string{"a", "b/", "b/1", "b/2", "b0", "c/1", "d", "\xff/1", "\xff\xff"} {
		apply(t, s, put(key, "12345"))
	}
	for _, tt := range []struct {
		name string
		q    Query
		want []string // pages
	}{
		{"by number", Query{Limit: 4}, []string{"a b/ b/1 b/2 ", "b0 c/1 d \xff/1 ", "\xff\xff ."}},
		{"backwards", Query{Limit: 4, Reverse: true}, []string{"\xff\xff \xff/1 d c/1 ", "b0 b/2 b/1 b/ ", "a ."}},
		{"rolled up", Query{Limit: 3, Delimiter: "/"}, []string{"a b0 [b/] ", "d [c/ \xff/] ", "\xff\xff ."}},
		{"groups, backwards", Query{Limit: 3, Delimiter: "/", Reverse: true}, []string{
			"\xff\xff d [\xff/] ", "b0 [c/ b/] ", "a .",
		}},
		{"a group is the last", Query{Limit: 9, Delimiter: "/", Span: record.Prefix("\xff/")}, []string{"[\xff/] ."}},
		{"inside a group", Query{Limit: 9, Delimiter: "/", Span: record.Prefix("b/"), Prefix: "b/"}, []string{"b/ b/1 b/2 ."}},
		{"outside the prefix", Query{Limit: 9, Delimiter: "/", Span: between("b0", "e"), Prefix: "b/"}, []string{
			"b0 c/1 d .",
		}},
		{"by bytes", Query{Limit: 9, MaxBytes: 13, Span: record.Prefix("b")}, []string{"b/ ", "b/1 ", "b/2 ", "b0 ."}},
		{"by bytes, just", Query{Limit: 9, MaxBytes: 15, Span: record.Prefix("b")}, []string{"b/ b/1 ", "b/2 b0 ."}},
		{"by bytes of keys", Query{Limit: 9, MaxBytes: 5, Span: record.Prefix("b"), KeysOnly: true}, []string{
			"b/ b/1 ", "b/2 b0 .",
		}},
		{"too large for a page", Query{Limit: 9, MaxBytes: 1, Span: record.SingleKey("a")}, []string{"a ."}},
		{"exactly full", Query{Limit: 1, Span: record.SingleKey("a")}, []string{"a ."}},
		{"nothing", Query{Limit: 1, Span: between("x", "y")}, []string{"."}},
		{"an empty span", Query{Limit: 1, Span: between("y", "x")}, []string{"."}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			v, _ := s.View(0)
			var got []string
			for more := true; more; {
				p := v.List(tt.q)
				line := ""
				for _, e := range p.Items {
					line += e.Key + " "
					if tt.q.KeysOnly != (e.Value == nil) {
						t.Errorf("key %q has the value %#v with KeysOnly=%v, want nil if and only if KeysOnly",
							e.Key, e.Value, tt.q.KeysOnly)
					}
				}
				if p.Prefixes != nil {
					line += fmt.Sprint(p.Prefixes, " ")
				}
				if !p.More {
					line += "."
				}
				got = append(got, line)
				more = p.More
				tt.q.After, tt.q.AfterIsPrefix = p.Last, p.LastIsPrefix
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("the pages are\n%q\nwant\n%q", got, tt.want)
			}
		})
	}
}

// If Prepare was stopped, it can be called again.
func TestViewPrepareStops(t *testing.T) {
	s := NewState()
	for i := range 3*stopEvery + 1 {
		s.Apply(uint64(i+1), &Batch{Commands: []Command{{Op: OpPut, Key: fmt.Sprint(i % 1000), Value: []byte{byte(i)}}}}, nil)
	}
	v, err := s.View(1)
	if err != nil {
		t.Fatal(err)
	}
	stopped := errors.New("stopped")
	for after := range 4 {
		asked := 0
		err := v.Prepare(func() error {
			if asked++; asked > after {
				return stopped
			}
			return nil
		})
		wantErr := after < 3
		if (err != nil) != wantErr {
			t.Errorf("with a stop after %d calls, Prepare returned %v, want an error: %v", after, err, wantErr)
		}
		if wantErr && asked != after+1 {
			t.Errorf("with a stop after %d calls, Prepare made %d calls, want %d", after, asked, after+1)
		}
		if v.ready == wantErr {
			t.Errorf("with a stop after %d calls, ready is %v, want %v", after, v.ready, !wantErr)
		}
	}
	if n := v.Count(record.Span{}); n != 1 {
		t.Errorf("the view of revision 1 has %d keys, want 1", n)
	}
}

func TestDropHistory(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"), then(opPut("a", "2"), opPut("b", "2")), put("c", "3"))
	for _, step := range []struct{ to, compacted, events int64 }{
		{0, 0, 4}, {1, 1, 3}, {0, 1, 3}, {2, 2, 1}, {100, 3, 0},
	} {
		r := apply(t, s, dropThrough(step.to))[0]
		compacted, left := s.History().Compacted(), events(s, 0)
		if r.Revision != 3 || compacted != step.compacted || int64(len(left)) != step.events {
			t.Errorf("through %d: revision %d, compacted %d, %v", step.to, r.Revision, compacted, left)
		}
	}
	if v, err := s.View(3); err != nil || v.Count(record.Span{}) != 3 {
		t.Errorf("at the last dropped revision: %v", err)
	}
}

// archivedAndListed returns a state with its older events in several blocks, and one with the same events in a list.
func archivedAndListed(t *testing.T) (archived, listed *State) {
	archived, listed = NewState(), NewState()
	apply(t, archived, smallBlocks(250))
	for i := range 30 {
		key, value := fmt.Sprint("k", i%2), strings.Repeat(fmt.Sprint(i), 30)
		commands := []Command{put(key, value), then(opPut("a", value), opPut("b", "")), del(key)}
		apply(t, archived, commands[:1+i%3]...)
		apply(t, listed, commands[:1+i%3]...)
	}
	if n := countBlocks(archived); n < 3 {
		t.Fatalf("only %d blocks", n)
	}
	return archived, listed
}

// All methods that read the history return the same results from the archive as from the list, and can stop early.
func TestArchiveReadsLikeList(t *testing.T) {
	read := func(h history.History, from int64, limit int) string {
		var text strings.Builder
		collect := func() func(history.Event) bool {
			left := limit
			return func(e history.Event) bool { fmt.Fprintln(&text, e); left--; return left > 0 }
		}
		h.Events(from, collect())
		h.Scan(from, []record.Span{{}}, func(history.Event, int) (next, prev bool) { return true, true }, collect())
		for _, key := range []string{"a", "k0", "k1", "missing"} {
			h.KeyEvents(key, collect())
			e, ok := h.Before(key, from)
			fmt.Fprintln(&text, "before:", e, ok)
		}
		for r := range h.Backward(from) {
			for c := range r.Changes {
				fmt.Fprintln(&text, r.Number, r.Author, c.Key, c.Deleted, c.Before().Entry())
			}
			if r.Number <= from-int64(limit) {
				break
			}
		}
		for c := range h.Revisions(from, 1<<30) {
			fmt.Fprintln(&text, slices.Collect(c.Events()))
			if c.Revision() >= from+int64(limit) {
				break
			}
		}
		return text.String()
	}
	archived, listed := archivedAndListed(t)
	for from := range listed.Revision() + 1 {
		if got, want := read(archived.History(), from, 6), read(listed.History(), from, 6); got != want {
			t.Fatalf("from revision %d:\n%s\nwant\n%s", from, got, want)
		}
	}
}

// smallBlocks limits the recent events to a size in bytes, and each block of the archive to twice that size.
func smallBlocks(recent int64) Command { return limitHistory(80*recent, recent) }

// A view of an archived revision unpacks only the keys that have changed since.
func TestViewUnpacksOnlyChangedKeys(t *testing.T) {
	s := NewState()
	apply(t, s, limitHistory(unlimited, 0), put("ballast", strings.Repeat("v", 10_000))) // allows a larger block
	apply(t, s, put("a", "1"), put("a", "2"), put("b", "1"), put("b", "2"))
	v, err := s.View(s.Revision() - 1)
	if err != nil {
		t.Fatal(err)
	}
	a, _ := v.Get("a")
	b, _ := v.Get("b")
	if string(a.Value) != "2" || string(b.Value) != "1" || v.Rebuilt(2) != 0 {
		t.Errorf("a=%s, b=%s; %d bytes were unpacked", a.Value, b.Value, v.Rebuilt(2))
	}
}

// countBlocks returns the number of blocks in the archive.
func countBlocks(s *State) (n int) {
	for range history.NewEncoder(&s.history).Encode(history.Blocks) {
		n++
	}
	return n
}
