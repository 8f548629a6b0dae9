package kv

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/effort"
)

// applyUnchecked is apply for large states, which take too long to check after each command.
func applyUnchecked(s *State, commands ...Command) []Result {
	return s.Apply(s.Applied()+1, &Batch{Commands: commands}, nil)
}

// randomPut returns a put whose value the archive cannot compress.
func randomPut(random *rand.ChaCha8, key string, size int) Command {
	value := make([]byte, size)
	_, _ = random.Read(value) // never fails
	return Command{Op: OpPut, Key: key, Value: value}
}

func appKey(i int) string { return fmt.Sprintf("app/%05d", i) }

// largeDeletes are the ways to delete the keys from appKey(0) to appKey(n-1), which belong to lease 1.
func largeDeletes(n int) map[string][]Command {
	var keyByKey []Command
	for i := range n {
		keyByKey = append(keyByKey, del(appKey(i)))
	}
	return map[string][]Command{
		"prefix":      {{Op: OpDeleteRange, Span: record.Prefix("app/")}},
		"transaction": {then(opPut("other", ""), opDel(record.Prefix("app/")))},
		"lease":       {{Op: OpRevoke, Lease: 1}},
		"key by key":  keyByKey,
	}
}

// filledState returns a state with n keys of 1,000 bytes on lease 1. Afterward, it has overwritten them the given
// number of times in total.
func filledState(limits Command, n, updates int) *State {
	s := NewState()
	random := rand.NewChaCha8([32]byte{})
	applyUnchecked(s, limits, grant(time.Hour, 0))
	for i := range n + updates {
		c := randomPut(random, appKey(i%n), 1000)
		c.Lease = 1
		applyUnchecked(s, c)
	}
	return s
}

// valuesAt returns a digest of the keys and values at a revision.
func valuesAt(t *testing.T, s *State, revision int64) (sum uint64) {
	t.Helper()
	v, err := s.View(revision)
	if err != nil {
		t.Fatal(err)
	}
	v.Ascend(record.Span{}, func(e record.Entry) bool {
		sum += record.New(&e).Hash()
		return true
	})
	return sum
}

// A delete of all keys stays in the history, even if both the data and the history were at their limits.
func TestLargeDeleteStaysInHistory(t *testing.T) {
	effort.Sequential(t)
	const keys, total = 4000, 5_500_000 // the data uses four fifths
	for name, commands := range largeDeletes(keys) {
		t.Run(name, func(t *testing.T) {
			empty := heapInUse()
			s := filledState(limitHistory(total, total/40), keys, keys/2)
			if s.Memory() < total*3/4 || s.History().Compacted() == 0 {
				t.Fatalf("the state is not full: %d bytes of data, compacted %d", s.Memory(), s.History().Compacted())
			}
			before := s.Revision()
			want := valuesAt(t, s, before)

			applyUnchecked(s, commands...)
			if s.Len() > 1 || valuesAt(t, s, before) != want {
				t.Errorf("%d keys remain, or the history has other values", s.Len())
			}
			if heap := heapInUse() - empty; heap > total*11/10 {
				t.Errorf("the heap has %d bytes after the delete", heap)
			}

			_, s = restore(t, snapshot(t, nil, s))
			if valuesAt(t, s, before) != want {
				t.Error("the history has other values after a restart")
			}
			if heap := heapInUse() - empty; heap > total*11/10 {
				t.Errorf("the heap has %d bytes after a restart", heap)
			}
			runtime.KeepAlive(s)
		})
	}
}

// A value is in memory and in a snapshot only once, although both the event that created it and the current entry, or
// the event that deleted it, refer to it.
func TestArchiveSharesValues(t *testing.T) {
	const keys, values = 2000, 2000 * 1000
	empty := heapInUse()
	s := filledState(limitHistory(unlimited, 20_000), keys, 0)
	for _, c := range []Command{put("other", ""), {Op: OpDeleteRange, Span: record.Prefix("app/")}} {
		applyUnchecked(s, c)
		file := snapshot(t, nil, s)
		size := len(file)
		_, s = restore(t, file)
		heap := heapInUse() - empty
		counted := s.Memory() + s.History().Bytes()
		if max(int64(size), heap, counted) > values*5/4 || counted < values {
			t.Errorf("%d keys: %d bytes in the file, %d in the heap, %d counted", s.Len(), size, heap, counted)
		}
	}
}

// Data and history stay within their total, and use most of it. A member that restarts often drops the same revisions.
func TestTotalLimit(t *testing.T) {
	const total = 200_000
	s := NewState()
	applyUnchecked(s, limitHistory(total, total/40))
	restarted := s.Clone()
	values := rand.NewChaCha8([32]byte{})
	random := rand.New(values)
	for i := range 3000 {
		c := randomPut(values, appKey(random.IntN(200)), random.IntN(1000))
		switch {
		case i%500 == 499:
			c = Command{Op: OpDeleteRange}
		case i%700 == 350:
			c = dropThrough(s.History().Compacted() + 3)
		case i%5 == 0:
			c = del(c.Key)
		}
		compacted := s.History().Compacted()
		applyUnchecked(s, c)
		applyUnchecked(restarted, c)
		if i%97 == 0 {
			_, restarted = restore(t, snapshot(t, nil, restarted))
		}

		used := s.Memory() + s.History().Bytes()
		droppedTooMuch := c.Op != OpDropHistory && s.History().Compacted() > compacted && used < total/2
		if used > total || droppedTooMuch || s.Hash() != restarted.Hash() {
			t.Fatalf("step %d: %d bytes, hashes %x and %x", i, used, s.Hash(), restarted.Hash())
		}
	}

	h := s.History()
	next := h.Compacted() + 1
	for c := range h.Revisions(0, 1<<30) {
		if c.Revision() != next {
			t.Fatalf("revision %d is missing", next)
		}
		next++
	}
	if h.Compacted() < 1000 || next != h.Revision()+1 {
		t.Errorf("the history has the revisions from %d to %d, of %d", h.Compacted()+1, next-1, h.Revision())
	}
}

// Updates use at most the allowance plus a quarter of the data.
func TestExcess(t *testing.T) {
	const allowance = 200_000
	for name, recent := range map[string]int64{"list": history.MaxRecentBytes, "archive": 5000} {
		t.Run(name, func(t *testing.T) {
			s := filledState(limitHistory(unlimited, recent), 50, 1000)
			if to := s.History().Excess(20 * allowance); to != 0 {
				t.Errorf("revision %d is dropped, although all revisions fit", to)
			}

			apply(t, s, dropThrough(s.History().Excess(allowance)))
			h := s.History()
			if limit := allowance + s.Memory()/4; h.Bytes() > limit || h.Bytes() < limit*3/4 {
				t.Errorf("the history has %d bytes, and its limit is %d", h.Bytes(), limit)
			}
			if to := h.Excess(allowance); to != 0 {
				t.Errorf("revision %d is dropped in a second round", to)
			}
		})
	}
}

// Keys that are created and soon deleted, as in a job queue, do not raise the limit.
func TestExcessOfJobQueue(t *testing.T) {
	const allowance = 100_000
	s := filledState(limitHistory(unlimited, allowance/4), 100, 0)
	random := rand.NewChaCha8([32]byte{})
	for i := range 1000 {
		job := fmt.Sprint("jobs/", i)
		applyUnchecked(s, randomPut(random, job, 1000), del(job))
	}
	applyUnchecked(s, dropThrough(s.History().Excess(allowance)))
	if size := s.History().Bytes(); size > allowance+s.Memory()/3 {
		t.Errorf("the history has %d bytes", size)
	}
}

// A large delete is not in excess, wherever in a block it begins, until later changes have used up the allowance.
func TestExcessKeepsLargeDelete(t *testing.T) {
	effort.Sequential(t)
	const keys, allowance = 1000, 100_000
	for name, commands := range largeDeletes(keys) {
		for updates := 0; updates <= 500; updates += 100 {
			t.Run(fmt.Sprint(name, " after ", updates), func(t *testing.T) {
				s := filledState(limitHistory(unlimited, allowance/4), keys, updates)
				before := s.Revision()
				applyUnchecked(s, commands...)
				random := rand.NewChaCha8([32]byte{1})
				writeThenExcess := func(bytes int) int64 {
					for range bytes / 1000 {
						applyUnchecked(s, randomPut(random, "other", 1000))
					}
					return s.History().Excess(allowance)
				}
				if to := writeThenExcess(allowance / 2); to > before {
					t.Errorf("revision %d is dropped, but the delete follows revision %d", to, before)
				}
				if to := writeThenExcess(4 * allowance); to <= before {
					t.Errorf("only revision %d is dropped, but the delete follows revision %d", to, before)
				}
			})
		}
	}
}

// A client's compaction only changes the history that etcd's API shows, also after a restart.
func TestCompactKeepsEvents(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"), put("a", "2"), put("a", "3"), put("a", "4"))
	for _, step := range []struct {
		revision, oldest int64
		already          bool
	}{{2, 2, false}, {2, 2, true}, {1, 2, true}, {3, 3, false}} {
		r := apply(t, s, Command{Op: OpCompact, Revision: step.revision})[0]
		_, s = restore(t, snapshot(t, nil, s))
		h := s.History()
		if r.AlreadyCompacted != step.already || h.Oldest() != step.oldest || h.ForEtcd().Compacted() != step.oldest-1 {
			t.Errorf("%+v: %+v, oldest %d, compacted %d for etcd", step, r, h.Oldest(), h.ForEtcd().Compacted())
		}
		if h.Compacted() != 0 || len(events(s, 0)) != 4 {
			t.Errorf("%+v: only these events remain: %v", step, events(s, 0))
		}
	}
}

// After OpEraseHistory, a snapshot has no value that was replaced or deleted, wherever that was stored, even if its
// revision had been compacted or dropped before.
func TestEraseHistory(t *testing.T) {
	for name, tt := range map[string]struct {
		recent int64
		before Command
	}{
		"list":               {history.MaxRecentBytes, del("none")},
		"archive":            {400, del("none")},
		"after a compaction": {400, Command{Op: OpCompact, Revision: 7}},
		"after a drop":       {400, dropThrough(5)},
	} {
		t.Run(name, func(t *testing.T) {
			s := NewState()
			apply(t, s, limitHistory(unlimited, tt.recent))
			apply(t, s, put("a", "SECRET one"), put("b", "two SECRET"), put("a", "another SECRET"), del("b"))
			apply(t, s, put("a", "harmless")) // revision 5
			for i := range 10 {
				apply(t, s, put("a", fmt.Sprint(i)), put("b", fmt.Sprint(i)))
			}
			apply(t, s, tt.before)
			if !bytes.Contains(snapshot(t, nil, s), []byte("SECRET")) {
				t.Fatal("the secret is already gone")
			}

			apply(t, s, Command{Op: OpEraseHistory})
			if bytes.Contains(snapshot(t, nil, s), []byte("SECRET")) {
				t.Error("the snapshot contains the secret")
			}
		})
	}
}

func heapInUse() int64 {
	runtime.GC()
	runtime.GC() // the second collection also sweeps what the first one has marked as free
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// heapAtEnd measures the heap once, when nearly all of a snapshot has been written.
type heapAtEnd struct{ left, heap int64 }

func (w *heapAtEnd) Write(p []byte) (int, error) {
	w.left -= int64(len(p))
	if w.left < 200_000 && w.heap == 0 {
		w.heap = heapInUse()
	}
	return len(p), nil
}

// A snapshot does not keep the archive in memory after writing it.
func TestSnapshotReleasesArchive(t *testing.T) {
	empty := heapInUse()
	s := filledState(limitHistory(unlimited, 20_000), 1000, 3000)
	data := s.Memory()
	w := heapAtEnd{left: s.SnapshotBytes()}
	if err := WriteSnapshot(&w, nil, s); err != nil || w.heap == 0 || w.heap-empty > 2*data {
		t.Errorf("%d bytes are in use, with %d bytes of data: %v", w.heap-empty, data, err)
	}
}
