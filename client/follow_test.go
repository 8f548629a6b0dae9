package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"pontoon/api"
)

// followAll returns the revisions of the lists that Follow returns, and its error.
func followAll(ctx context.Context, c *Client, body func()) (revisions []int64, err error) {
	for list, err := range c.Follow(ctx, Range{Prefix: "x"}) {
		if err != nil {
			return revisions, err
		}
		revisions = append(revisions, list.Revision)
		body()
	}
	return revisions, nil
}

// Follow reads the keys once, and again only after a gap. Changes during the loop body result in one more list.
func TestFollow(t *testing.T) {
	list := responds(200, `{"revision":8}`)
	outage := slices.Repeat([]member{down}, 70)
	compacted := failsWith(api.CodeRevisionCompacted, api.OutcomeNotApplied)
	soon := func(m member) member { return after(time.Millisecond, m) } // the loop body has begun by then
	changes := soon(streamsAndEnds(change(10, "b"), change(11, "c"), change(12, "d")))
	const listing = "/v1/kv?limit=10000&prefix=x"
	watching := func(option string) string { return "/v1/watch?" + option + "&prefix=x&progress=2s" }
	for name, c := range map[string]struct {
		responses     []member // the next request is rejected
		wantRevisions []int64
		wantRequests  []string // without repetitions
	}{
		"rejected": {nil, nil, []string{listing}},
		"changes during the loop body": {
			[]member{list, changes},
			[]int64{8, 12},
			[]string{listing, watching("from=9"), watching("from=13")},
		},
		"outages at the start": {
			slices.Concat(outage, []member{list}, outage, []member{changes}),
			[]int64{8, 12},
			[]string{listing, watching("from=9"), watching("from=13")},
		},
		"a gap": {
			[]member{list, compacted, soon(streamsAndEnds(initialChange(30)))},
			[]int64{8, 30},
			[]string{listing, watching("from=9"), watching("initial=true"), watching("from=31")},
		},
		"a gap between two pages": {
			[]member{responds(200, `{"revision":8,"next":"a"}`), compacted, streamsAndEnds(initialChange(30))},
			[]int64{30},
			[]string{listing, "/v1/kv?after=a&limit=10000&prefix=x", watching("initial=true"), watching("from=31")},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl, f := newFake(t, then(slices.Concat(c.responses, []member{failsWith(api.CodeForbidden, "")})...))
				revisions, err := followAll(t.Context(), cl, func() { time.Sleep(time.Hour) })
				if !slices.Equal(revisions, c.wantRevisions) || !errors.Is(err, api.CodeForbidden) {
					t.Errorf("got the revisions %d and %v, want %d and %s", revisions, err, c.wantRevisions, api.CodeForbidden)
				}
				requests := slices.Compact(f.asked())
				for i := range requests {
					requests[i] = strings.TrimPrefix(requests[i], "a GET ")
				}
				if !slices.Equal(requests, c.wantRequests) {
					t.Errorf("got the requests %q, want %q", requests, c.wantRequests)
				}
			})
		})
	}
}

// The next list has all writes of the loop body, however late their events are. The last write has revision 7.
func TestFollowIncludesOwnWrites(t *testing.T) {
	progress := `{"revision":7,"progress":true}`
	for name, c := range map[string]struct {
		delay       time.Duration // of each change in Follow's watch
		changes     []string
		second      member // a second watch
		want        int64
		wantWatches int
	}{
		"prompt events":            {time.Millisecond, []string{change(6, "x"), change(7, "x")}, down, 7, 1},
		"late events":              {time.Second, []string{change(6, "x"), change(7, "x")}, streamsAndWaits(change(7, "x")), 7, 2},
		"a write to another range": {time.Millisecond, []string{change(6, "x")}, streamsAndWaits(progress), 6, 2},
		"both": {
			time.Second, []string{change(5, "x"), change(6, "x")}, streamsAndWaits(change(6, "x"), progress), 6, 2,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				first := func(req *http.Request) (*http.Response, error) {
					r, w := io.Pipe()
					go func() {
						for _, line := range c.changes {
							sleep(req.Context(), c.delay)
							fmt.Fprintln(w, line)
						}
						<-req.Context().Done()
						w.Close()
					}()
					return success(r), nil
				}
				watches := then(first, c.second)
				cl, f := newFake(t, func(req *http.Request) (*http.Response, error) {
					if req.Context().Err() != nil {
						return frozen(req)
					}
					if req.URL.Path == "/v1/watch" {
						return watches(req)
					}
					return responds(200, `{"revision":4}`)(req)
				})
				for list, err := range cl.Follow(t.Context(), Range{Prefix: "x"}) {
					if err != nil || list.Revision > 4 {
						if watches := len(f.asked()) - 2; list.Revision != c.want || watches != c.wantWatches {
							t.Errorf("got revision %d and %v after %q, want %d", list.Revision, err, f.asked(), c.want)
						}
						return
					}
					if _, err := cl.Put(t.Context(), "x", nil, nil); err != nil {
						t.Fatal(err)
					}
				}
			})
		})
	}
}

// After its context has ended, Follow returns the error, even if changes are waiting.
func TestFollowEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, _ := newFake(t, then(responds(200, `{"revision":8}`), after(time.Millisecond, streamsAndWaits(change(9, "a")))))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		revisions, err := followAll(ctx, cl, func() {
			time.Sleep(time.Second)
			cancel()
		})
		if !slices.Equal(revisions, []int64{8}) || !errors.Is(err, context.Canceled) {
			t.Errorf("got the revisions %d and %v, want 8 and the error of the context", revisions, err)
		}
	})
}

// The pause grows while a member sends only some of the keys, because each attempt reads them again.
func TestInterruptedLists(t *testing.T) {
	breaksOff := func(*http.Request) (*http.Response, error) {
		body := io.MultiReader(strings.NewReader(`{"revision":8,"items":[`), iotest.ErrReader(io.ErrUnexpectedEOF))
		return success(io.NopCloser(body)), nil
	}
	for name, m := range map[string]member{
		"the first page":  breaksOff,
		"the second page": then(responds(200, `{"revision":8,"items":[{"key":"a"}],"next":"a"}`), breaksOff),
		"the initial change": then(
			responds(200, `{"revision":2}`),
			failsWith(api.CodeRevisionCompacted, api.OutcomeNotApplied),
			streamsAndEnds(initialPart(8, "a")),
		),
	} {
		synctest.Test(t, func(t *testing.T) {
			cl, f := newFake(t, after(time.Millisecond, m))
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			_, err := followAll(ctx, cl, func() {})
			if n := len(f.asked()); n < 80 || n > 135 || err == nil {
				t.Errorf("%s is interrupted: %d attempts in an hour, and the error %v; want one every 30 s", name, n, err)
			}
		})
	}
}

// modelStore is a member that keeps each of its states.
type modelStore struct {
	random *rand.Rand // only for step
	mu     struct {
		sync.Mutex
		states    []map[string]api.Entry // by revision
		changes   []api.Change           // by revision
		compacted int                    // changes up to this revision are no longer available
		broken    int                    // how often all streams have been ended
		reads     int                    // of all keys
		gaps      int                    // watches that could not resume
	}
}

// step makes a random change. Sometimes, it also ends the streams, or clears the history.
func (s *modelStore) step() {
	s.mu.Lock()
	defer s.mu.Unlock()
	revision := int64(len(s.mu.states))
	state := maps.Clone(s.mu.states[revision-1])
	change := api.Change{Revision: revision}
	for _, k := range s.random.Perm(12)[:1+s.random.IntN(6)] {
		key := "x" + strconv.Itoa(k) + strings.Repeat("\xff", k%2)
		old, exists := state[key]
		if exists && s.random.IntN(3) > 0 {
			delete(state, key)
			change.Events = append(change.Events, api.Event{Type: api.EventDelete, Entry: api.Entry{Key: key, ModRevision: revision}})
			continue
		}
		e := api.Entry{Key: key, CreateRevision: revision, ModRevision: revision, Version: old.Version + 1, Lease: revision % 3}
		e.Value = slices.Repeat([]byte{byte(revision)}, []int{0, 1, 500, 512, 513}[s.random.IntN(5)])
		if exists {
			e.CreateRevision = old.CreateRevision
		}
		state[key] = e
		change.Events = append(change.Events, api.Event{Type: api.EventPut, Entry: e})
	}
	s.mu.states = append(s.mu.states, state)
	s.mu.changes = append(s.mu.changes, change)
	if fault := s.random.IntN(20); fault < 2 {
		s.mu.broken++
		if fault == 0 {
			s.mu.compacted = int(revision)
		}
	}
}

// list returns the state at a revision. The caller holds the lock.
func (s *modelStore) list(revision int) api.List {
	state := s.mu.states[revision]
	list := api.List{Revision: int64(revision), Count: len(state), Items: []api.Entry{}, Prefixes: []string{}}
	for _, key := range slices.Sorted(maps.Keys(state)) {
		list.Items = append(list.Items, state[key])
	}
	return list
}

// readAll returns the latest state, with deadlines for leases, as a member does. The caller holds the lock.
func (s *modelStore) readAll() api.List {
	s.mu.reads++
	list := s.list(len(s.mu.states) - 1)
	for i, e := range list.Items {
		if e.Lease != 0 {
			list.Items[i].Expires = time.Now()
		}
	}
	return list
}

func (s *modelStore) respond(req *http.Request) (*http.Response, error) {
	if req.Context().Err() != nil {
		return frozen(req)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if req.URL.Path == "/v1/kv" {
		body, err := json.Marshal(s.readAll())
		if err != nil {
			return nil, err
		}
		return responds(200, string(body))(req)
	}

	var unsent []api.Change
	next, _ := strconv.Atoi(req.URL.Query().Get("from")) // it is absent with initial=true
	if next == 0 {
		list := s.readAll()
		unsent = []api.Change{{Revision: list.Revision, Initial: true}}
		for _, e := range list.Items {
			unsent[0].Events = append(unsent[0].Events, api.Event{Type: api.EventPut, Entry: e})
		}
		next = len(s.mu.states)
	} else if next <= s.mu.compacted {
		s.mu.gaps++
		return failsWith(api.CodeRevisionCompacted, api.OutcomeNotApplied)(req)
	}
	r, w := io.Pipe()
	go s.stream(req.Context(), w, unsent, next, s.mu.broken)
	return success(r), nil
}

// stream sends the unsent changes, and then those from the revision next, until the streams are ended again.
func (s *modelStore) stream(ctx context.Context, w *io.PipeWriter, unsent []api.Change, next, broken int) {
	defer w.Close()
	for ended := false; !ended && ctx.Err() == nil; sleep(ctx, 10*time.Millisecond) {
		s.mu.Lock()
		ended = s.mu.broken != broken
		if !ended {
			unsent = append(unsent, s.mu.changes[next:]...)
			next = len(s.mu.changes)
		}
		s.mu.Unlock()
		for _, change := range unsent {
			if json.NewEncoder(w).Encode(change) != nil {
				return // the client has closed the stream
			}
		}
		unsent = nil
	}
}

// Each list equals the model's state at its revision, through broken streams, gaps, slow loop bodies, and a caller that
// changes its lists. The last change arrives, and all keys are read only at the start and after a gap.
func TestFollowMatchesModel(t *testing.T) {
	const steps = 100
	for seed := range uint64(25) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &modelStore{random: rand.New(rand.NewPCG(seed, 0))}
				s.mu.states = []map[string]api.Entry{{}}
				s.mu.changes = []api.Change{{}}
				s.step()
				var writer sync.WaitGroup
				defer writer.Wait()
				writer.Go(func() {
					for range steps - 1 {
						time.Sleep(33 * time.Millisecond)
						s.step()
					}
				})

				cl, _ := newFake(t, s.respond)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				random := rand.New(rand.NewPCG(seed, 1))
				var last int64
				for list, err := range cl.Follow(ctx, Range{Prefix: "x"}) {
					if err != nil || list.Revision <= last {
						t.Fatalf("after revision %d: got revision %d and the error %v", last, list.Revision, err)
					}
					last = list.Revision
					for _, e := range list.Items {
						_ = append(e.Value, "overwrites no other value"...)
					}
					time.Sleep(time.Duration(random.IntN(4)*random.IntN(80)) * time.Millisecond)
					s.mu.Lock()
					want := s.list(int(last))
					rereads := s.mu.reads - 1
					gaps := s.mu.gaps
					s.mu.Unlock()
					if !reflect.DeepEqual(list, want) || rereads > gaps {
						t.Fatalf("after %d gaps and %d more reads of all keys:\ngot  %+v\nwant %+v", gaps, rereads, list, want)
					}
					if last == steps {
						break
					}
					for i := range list.Items {
						clear(list.Items[i].Value)
						list.Items[i].Key = "changed"
					}
					slices.Reverse(list.Items)
				}
			})
		})
	}
}

// Keys that come and go during a slow loop body need no memory, but still result in a list: a worker may be waiting for
// such a key to go.
func TestMirrorForgetsDeletedKeys(t *testing.T) {
	var m mirror
	m.replace(position{revision: 1}, nil)
	m.take()
	for i := range 1000 {
		e := api.Entry{Key: strconv.Itoa(i)}
		m.apply(api.Change{Revision: 2, Events: []api.Event{{Type: api.EventPut, Entry: e}}})
		m.apply(api.Change{Revision: 3, Events: []api.Event{{Type: api.EventDelete, Entry: e}}})
	}
	if n := len(m.mu.pending) + len(m.mu.items); n != 0 {
		t.Errorf("the mirror of an empty range has %d keys, want none", n)
	}
	if list, isNew := m.take(); !isNew || list.Revision != 3 {
		t.Errorf("take returned %+v, %t; want a new list at revision 3", list, isNew)
	}
}

// A value that the caller keeps does not keep its whole list in memory.
func TestKeptValuesFreeTheirLists(t *testing.T) {
	items := slices.Repeat([]item{newItem(&api.Entry{Key: "k", Value: make([]byte, 100)})}, 10_000)
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before := heap()
	var kept [][]byte
	for i := range 30 {
		kept = append(kept, toEntries(items)[i].Value)
	}
	if grown := heap() - before; grown > 5<<20 {
		t.Errorf("%d values of 100 bytes keep %d bytes in memory, want at most a block for each", len(kept), grown)
	}
	runtime.KeepAlive(kept)
}

// BenchmarkMirrorLargeChange inserts 10,000 keys before 100,000 others.
func BenchmarkMirrorLargeChange(b *testing.B) {
	var entries []api.Entry
	for i := range 100_000 {
		entries = append(entries, api.Entry{Key: fmt.Sprintf("b%06d", i)})
	}
	var change api.Change
	for i := range 10_000 {
		change.Events = append(change.Events, api.Event{Type: api.EventPut, Entry: api.Entry{Key: fmt.Sprint("a", i)}})
	}
	for b.Loop() {
		var m mirror
		m.replace(position{revision: 1}, entries)
		m.apply(change)
		m.take()
	}
}
