package membership

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"pontoon/internal/testing/effort"
)

func TestMain(m *testing.M) { effort.Main(m) }

// world simulates members that create a cluster. Queries are performed one at a time. Meanwhile,
// members can restart, which makes them forget earlier responses, start with another --cluster, or
// lose their data directory.
type world struct {
	t       *testing.T
	once    bool // create a cluster after one round of queries, which is wrong
	members []newcomer
	lost    int // number of data directories that were lost
}

// newcomer is a member. last and this are the instance IDs from the previous and from the current
// round, by member ID.
type newcomer struct {
	list       []ClusterEntry
	number     uint64
	table      *Table // nil if the member has no data
	last, this map[uint64]uint64
}

func newWorld(t *testing.T, lists ...[]ClusterEntry) *world {
	w := &world{t: t}
	for i, list := range lists {
		w.members = append(w.members, newcomer{list: list, number: uint64(i+1) * 100})
		w.restart(i, list)
	}
	return w
}

func peersTo(n uint64) (list []ClusterEntry) {
	for id := uint64(1); id <= n; id++ {
		list = append(list, ClusterEntry{id, testURL(id)})
	}
	return list
}

func (w *world) restart(i int, list []ClusterEntry) {
	m := &w.members[i]
	m.list, m.last, m.this = list, nil, map[uint64]uint64{uint64(i + 1): m.number}
}

func (w *world) lose(i int) {
	w.lost++
	w.members[i].number++
	w.members[i].table = nil
	w.restart(i, w.members[i].list)
}

// ask lets member i query member j.
func (w *world) ask(i, j int) {
	m, o := &w.members[i], &w.members[j]
	id, other := uint64(i+1), uint64(j+1)
	if o.table != nil {
		if self, ok := o.table.Get(id); ok && self.InstanceID == m.number {
			m.table = o.table
		}
		return // if it cannot join, it only receives an error
	}
	if !slices.Equal(m.list, o.list) {
		return
	}
	m.this = maps.Clone(m.this)
	m.this[other] = o.number
	if len(m.this) < len(m.list) {
		return
	}
	if w.once {
		m.last = m.this
	}
	m.table = Bootstrap("x", m.list, m.last, m.this)
	m.last, m.this = m.this, map[uint64]uint64{id: m.number}
}

// step performs an action, and reports whether that was possible: 0 lets member i query member j, 1
// restarts member i, and 2 deletes its data.
func (w *world) step(what, i, j int) bool {
	m := &w.members[i]
	if what == 0 { // ask j
		peer := ClusterEntry{uint64(j + 1), testURL(uint64(j + 1))}
		if _, asked := m.this[peer.ID]; i == j || asked || m.table != nil || !slices.Contains(m.list, peer) {
			return false
		}
		w.ask(i, j)
	} else if what == 1 {
		w.restart(i, m.list)
	} else {
		w.lose(i)
	}
	return true
}

// holders returns the number of members that have data, by cluster.
func (w *world) holders() map[uint64]int {
	n := map[uint64]int{}
	for _, m := range w.members {
		if m.table != nil {
			n[m.table.ClusterID]++
		}
	}
	return n
}

// check reports whether at most one cluster can serve clients, now or one after the other. served
// contains the clusters that had a majority earlier; they count as long as any member has their
// data. The result is the new value of served.
func (w *world) check(served map[uint64]bool) (map[uint64]bool, bool) {
	now, have := map[uint64]bool{}, w.holders()
	for _, m := range w.members {
		if m.table != nil && (served[m.table.ClusterID] || have[m.table.ClusterID] > len(m.table.Members)/2) {
			now[m.table.ClusterID] = true
		}
	}
	return now, len(now) <= 1
}

// Test all orders in which three members can create a cluster, while at most two of their data
// directories are lost.
func TestBootstrapInAnyOrder(t *testing.T) {
	effort.Sequential(t)
	for _, once := range []bool{true, false} {
		type state struct {
			w      world
			served map[uint64]bool
		}
		start := newWorld(t, peersTo(3), peersTo(3), peersTo(3))
		start.once = once
		seen, queue, bad := map[any]bool{}, []state{{w: *start}}, 0
		for len(queue) > 0 {
			s := queue[0]
			queue = queue[1:]
			for what := range 3 {
				for i := range 3 {
					for j := range 3 {
						repeated := what > 0 && j > 0 // only a query involves member j
						tooManyLosses := what == 2 && s.w.lost == 2
						if repeated || tooManyLosses {
							continue
						}
						next := s.w
						next.members = slices.Clone(s.w.members)
						if !next.step(what, i, j) {
							continue
						}
						served, ok := next.check(s.served)
						if !ok {
							bad++
							continue
						}
						if key := next.key(served); !seen[key] {
							seen[key] = true
							queue = append(queue, state{next, served})
						}
					}
				}
			}
		}
		t.Logf("one round: %v, %d states, %d wrong", once, len(seen), bad)
		if (bad > 0) != once {
			t.Errorf("one round: %v: two clusters could serve in %d states, want some with one round and otherwise none",
				once, bad)
		}
	}
}

// key returns equal values for equal states of three members.
func (w *world) key(served map[uint64]bool) any {
	type member struct {
		number, table uint64
		served        bool
		last, this    [3]uint64
	}
	var all [3]member
	for i, m := range w.members {
		all[i] = member{
			number: m.number,
			last:   [3]uint64{m.last[1], m.last[2], m.last[3]}, this: [3]uint64{m.this[1], m.this[2], m.this[3]},
		}
		if m.table != nil {
			all[i].table, all[i].served = m.table.ClusterID, served[m.table.ClusterID]
		}
	}
	return all
}

// Members start with lists of different lengths, which are corrected later.
func TestBootstrapWithDifferentLists(t *testing.T) {
	effort.Sequential(t)
	created := map[int]int{}
	for seed := range uint64(1000) {
		r := rand.New(rand.NewPCG(seed, 1))
		w := newWorld(t, peersTo(2), peersTo(2), peersTo(5), peersTo(5), peersTo(5))
		served, ok := map[uint64]bool(nil), true
		for range 400 {
			i, j := r.IntN(5), r.IntN(5)
			switch r.IntN(40) {
			case 0:
				w.restart(i, peersTo([]uint64{2, 3, 5, 5}[r.IntN(4)]))
				if len(w.members[i].list) <= i {
					w.restart(i, peersTo(5))
				}
			case 1:
				if w.lost < 2 {
					w.lose(i)
				}
			default:
				w.step(0, i, j)
			}
			if served, ok = w.check(served); !ok {
				t.Fatalf("seed %d: two clusters could serve: %+v", seed, w.members)
			}
		}
		for range 20 { // finally, all members have the correct list
			for i := range w.members {
				if len(w.members[i].list) < 5 {
					w.restart(i, peersTo(5))
				}
				for j := range w.members {
					w.step(0, i, j)
				}
			}
		}
		if len(w.holders()) == 0 {
			t.Fatalf("seed %d: no cluster was created: %+v", seed, w.members)
		}
		for _, m := range w.members {
			if m.table != nil {
				created[len(m.table.Members)]++
			}
		}
	}
	if len(created) < 3 {
		t.Errorf("only clusters of these sizes were created: %v", created)
	}
}

// A member of the first table can reconstruct it, whatever has changed since.
func TestInitialTable(t *testing.T) {
	first := New("x", peersTo(3), map[uint64]uint64{1: 11, 2: 22, 3: 33})
	later, err := first.Apply(change(OpUpdate, Member{ID: 2, PeerURLs: []string{testURL(9)}}))
	if err != nil {
		t.Fatal(err)
	}
	if got := later.InitialTable("x", peersTo(3)); fmt.Sprint(got) != fmt.Sprint(first) {
		t.Errorf("got %v, want %v", got, first)
	}
	if got := later.InitialTable("x", peersTo(4)); got != nil {
		t.Errorf("got a first table for other members: %v", got)
	}
}
