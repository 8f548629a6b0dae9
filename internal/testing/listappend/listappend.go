// Package listappend checks whether transactions were strictly serializable, given only what their clients have seen.
//
// The transactions read lists of numbers and append numbers to them. All numbers are distinct, so a list shows the
// order of its writes. From this, Check derives which transactions ran before which others. If these relations form a
// cycle, no order of the transactions explains the history. Unlike a check of each key, this finds transactions that
// are only partly visible, and it does not rely on revisions in the responses.
//
// The method is that of Elle (https://github.com/jepsen-io/elle). The names of the anomalies are from Adya's thesis.
package listappend

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"
)

// Txn is a transaction in a history. It reads all its lists before it appends to any.
type Txn struct {
	Client int           `json:"client"`
	Start  time.Duration `json:"start_ns"` // of the request, since the start of the history
	End    time.Duration `json:"end_ns"`   // time of the response, or 0 if the outcome is unknown
	Failed bool          `json:"failed,omitempty"`
	// Read has the lists that the transaction has read. If the outcome is unknown, these are the values that the
	// transaction required.
	Read   map[string][]int64 `json:"read,omitempty"`
	Append map[string]int64   `json:"append,omitempty"` // one number per list
}

// relation is a reason why one transaction ran before another.
type relation uint8

const (
	ww relation = 1 << iota // it appended a number, and the other the next one
	wr                      // it appended a number that the other read
	rw                      // it did not read a number that the other appended
	rt                      // it ended before the other started (real time)
)

// anomalies are the kinds of cycles, the worst ones first. A cycle has one relation of kind first, and otherwise only
// those in rest.
var anomalies = []struct {
	name        string
	first, rest relation
}{
	{"G0", ww, ww},
	{"G1c", wr, ww | wr},
	{"G-single", rw, ww | wr},
	{"G2-item", rw, ww | wr | rw},
	{"G0-realtime", ww, ww | rt},
	{"G1c-realtime", wr, ww | wr | rt},
	{"G-single-realtime", rw, ww | wr | rt},
	{"G2-item-realtime", rw, ww | wr | rw | rt},
}

// Check returns an error that starts with the name of the anomaly if the history is not strictly serializable.
func Check(history []Txn) error {
	g := graph{txns: history, edges: make([][]edge, 2*len(history))}
	if err := g.relate(); err != nil {
		return err
	}
	for _, a := range anomalies {
		if c := g.cycle(a.first, a.rest); c != nil {
			return fmt.Errorf("%s: no order of these transactions explains what they read:\n%s", a.name, g.describe(c))
		}
	}
	return nil
}

// graph has the relations between the transactions of a history.
type graph struct {
	txns []Txn
	// edges has the relations to later transactions. The second half is for points in time, which keep the number of
	// edges linear: a transaction is before the next point, each point is before the next one, and before the
	// transaction that starts there.
	edges [][]edge
}

type edge struct {
	from, to int
	kind     relation
	list     string
	value    int64
}

func (g *graph) add(e edge) {
	if e.from != e.to {
		g.edges[e.from] = append(g.edges[e.from], e)
	}
}

// relate adds all edges. It returns an error if the lists are inconsistent even without considering cycles.
func (g *graph) relate() error {
	type item struct {
		list  string
		value int64
	}
	writers := map[item]int{}
	order := map[string][]int64{} // the longest version of each list
	for i, t := range g.txns {
		for list, value := range t.Append {
			if _, ok := writers[item{list, value}]; ok {
				return fmt.Errorf("invalid history: %d is appended to %s twice", value, list)
			}
			writers[item{list, value}] = i
		}
		for list, read := range t.Read {
			if len(read) > len(order[list]) {
				order[list] = read
			}
		}
	}
	seen := make([]bool, len(g.txns)) // transactions whose appends were read
	for list, values := range order {
		for i, value := range values {
			writer, ok := writers[item{list, value}]
			switch {
			case !ok:
				return fmt.Errorf("phantom: %s contains %d, which nobody appended", list, value)
			case g.txns[writer].Failed:
				return fmt.Errorf("G1a: %s contains %d, but this transaction failed: %v", list, value, &g.txns[writer])
			case slices.Contains(values[:i], value):
				return fmt.Errorf("duplicate: %s contains %d twice: %v", list, value, values)
			}
			seen[writer] = true
			if i > 0 {
				g.add(edge{writers[item{list, values[i-1]}], writer, ww, list, value})
			}
		}
	}
	var applied []int
	unread := map[string][]int{} // transactions that have appended a number which nobody read
	for i, t := range g.txns {
		unconfirmed := t.End == 0 && !seen[i]
		if t.Failed || unconfirmed {
			continue
		}
		applied = append(applied, i)
		for list, value := range t.Append {
			if slices.Contains(order[list], value) {
				continue
			}
			unread[list] = append(unread[list], i)
			if n := len(order[list]); n > 0 {
				g.add(edge{writers[item{list, order[list][n-1]}], i, ww, list, value})
			}
		}
	}
	for _, i := range applied {
		for list, read := range g.txns[i].Read {
			values := order[list]
			n := len(read)
			if !slices.Equal(read, values[:n]) {
				return fmt.Errorf("incompatible order: %s is %v, but elsewhere %v: %v", list, read, values, &g.txns[i])
			}
			if n > 0 {
				g.add(edge{writers[item{list, read[n-1]}], i, wr, list, read[n-1]})
			}
			if n < len(values) {
				g.add(edge{i, writers[item{list, values[n]}], rw, list, values[n]})
				continue
			}
			for _, writer := range unread[list] {
				g.add(edge{i, writer, rw, list, g.txns[writer].Append[list]})
			}
		}
	}
	g.relateInTime(applied)
	return nil
}

// relateInTime adds the relations of kind rt.
func (g *graph) relateInTime(applied []int) {
	slices.SortFunc(applied, func(a, b int) int { return cmp.Compare(g.txns[a].Start, g.txns[b].Start) })
	for k, i := range applied {
		point := len(g.txns) + k
		g.add(edge{from: point, to: i, kind: rt})
		if k+1 < len(applied) {
			g.add(edge{from: point, to: point + 1, kind: rt})
		}
		end := g.txns[i].End
		next := sort.Search(len(applied), func(n int) bool { return g.txns[applied[n]].Start > end })
		if end != 0 && next < len(applied) {
			g.add(edge{from: i, to: len(g.txns) + next, kind: rt})
		}
	}
}

// cycle returns a cycle that starts with an edge of kind first and continues with those in rest, or nil.
func (g *graph) cycle(first, rest relation) []edge {
	component := g.components(first | rest)
	for _, edges := range g.edges {
		for _, e := range edges {
			if e.kind&first == 0 || component[e.from] != component[e.to] {
				continue
			}
			if path := g.path(e.to, e.from, rest, component); path != nil {
				return append([]edge{e}, path...)
			}
		}
	}
	return nil
}

// components returns a number for each node. Two nodes have the same number if there are paths in both directions
// (Tarjan's algorithm for strongly connected components).
func (g *graph) components(allowed relation) []int {
	n := len(g.edges)
	component := make([]int, n)
	order := make([]int, n)
	lowest := make([]int, n)
	visited := 0
	var stack []int
	var visit func(int)
	visit = func(v int) {
		visited++
		order[v] = visited
		lowest[v] = visited
		stack = append(stack, v)
		for _, e := range g.edges[v] {
			switch {
			case e.kind&allowed == 0 || component[e.to] != 0:
			case order[e.to] == 0:
				visit(e.to)
				lowest[v] = min(lowest[v], lowest[e.to])
			default:
				lowest[v] = min(lowest[v], order[e.to])
			}
		}
		for lowest[v] == order[v] && component[v] == 0 {
			last := len(stack) - 1
			component[stack[last]] = order[v]
			stack = stack[:last]
		}
	}
	for v := range n {
		if order[v] == 0 {
			visit(v)
		}
	}
	return component
}

// path returns the shortest path between two nodes of a component, or nil.
func (g *graph) path(from, to int, allowed relation, component []int) (path []edge) {
	reachedBy := map[int]edge{}
	for queue := []int{from}; len(queue) > 0; queue = queue[1:] {
		for _, e := range g.edges[queue[0]] {
			if _, ok := reachedBy[e.to]; ok || e.kind&allowed == 0 || component[e.to] != component[from] {
				continue
			}
			reachedBy[e.to] = e
			if e.to != to {
				queue = append(queue, e.to)
				continue
			}
			for at := to; at != from; at = reachedBy[at].from {
				path = append(path, reachedBy[at])
			}
			slices.Reverse(path)
			return path
		}
	}
	return nil
}

// describe lists the transactions of a cycle, each with the reason why it ran before the next one.
func (g *graph) describe(cycle []edge) string {
	var b strings.Builder
	for _, e := range cycle {
		if e.from >= len(g.txns) {
			continue // a point in time
		}
		fmt.Fprintf(&b, "  %v\n    ", &g.txns[e.from])
		switch e.kind {
		case ww:
			fmt.Fprintf(&b, "before the next one appended %d to %s\n", e.value, e.list)
		case wr:
			fmt.Fprintf(&b, "before the next one read %d in %s\n", e.value, e.list)
		case rw:
			fmt.Fprintf(&b, "read %s before the next one appended %d\n", e.list, e.value)
		case rt:
			b.WriteString("ended before the next one started\n")
		}
	}
	return b.String()
}

func (t *Txn) String() string {
	end := "?"
	if t.End != 0 {
		end = t.End.String()
	}
	s := fmt.Sprintf("client %d, %v to %s:", t.Client, t.Start, end)
	for _, list := range slices.Sorted(maps.Keys(t.Read)) {
		read := t.Read[list]
		s += fmt.Sprintf(" read %s %v", list, read[max(0, len(read)-4):]) // the last numbers are sufficient
	}
	for _, list := range slices.Sorted(maps.Keys(t.Append)) {
		s += fmt.Sprintf(" append %d to %s", t.Append[list], list)
	}
	return s
}
