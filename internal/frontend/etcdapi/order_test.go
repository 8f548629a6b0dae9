package etcdapi

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/effort"
	"pontoon/internal/testing/storetest"
)

// orderModel is a store that appends an event for each change, as etcd does.
type orderModel struct {
	revision int
	values   map[string]string
	events   []modelEvent
}

type modelEvent struct {
	revision   int
	key, value string // the value is empty for a delete
	prev       string // empty if the key did not exist
}

// apply executes a transaction that changes each key at most once.
func (m *orderModel) apply(ops []kv.TxnOp) {
	before := len(m.events)
	for _, op := range ops {
		if op.Op == kv.OpPut {
			m.events = append(m.events, modelEvent{m.revision + 1, op.Key, string(op.Value), m.values[op.Key]})
			m.values[op.Key] = string(op.Value)
			continue
		}
		for _, key := range slices.Sorted(maps.Keys(m.values)) {
			if op.Span.Contains(key) {
				m.events = append(m.events, modelEvent{m.revision + 1, key, "", m.values[key]})
				delete(m.values, key)
			}
		}
	}
	if len(m.events) > before {
		m.revision++
	}
}

// orderWatch is the request of a watch.
type orderWatch struct {
	span           record.Span
	filter         string // NOPUT, NODELETE or empty
	prev, fragment bool
}

func (w orderWatch) options(start int) string {
	return fmt.Sprintf("key: %q range_end: %q filters: [%s] prev_kv: %t fragment: %t start_revision: %d",
		w.span.Start, w.span.End, w.filter, w.prev, w.fragment, start)
}

// want returns the events that a watch must receive, in the format of show.
func (m *orderModel) want(w orderWatch, start int) string {
	var text strings.Builder
	for _, e := range m.events {
		kind := "put"
		if e.value == "" {
			kind = "delete"
		}
		if e.revision < start || !w.span.Contains(e.key) || w.filter == "NO"+strings.ToUpper(kind) {
			continue
		}
		fmt.Fprintf(&text, " %s %s=%s:%d", kind, e.key, e.value, e.revision)
		if w.prev && e.prev != "" {
			text.WriteString(" was " + e.prev)
		}
	}
	return text.String()
}

const orderKeys = 30

func orderKey(i int) string { return fmt.Sprintf("k%02d", i) }

func randomSpan(r *rand.Rand, longest int) record.Span {
	start := r.IntN(orderKeys)
	return record.Span{Start: orderKey(start), End: orderKey(start + 1 + r.IntN(longest))}
}

// randomOps returns puts and deletes that change each key at most once. Some values are so large that they need
// fragments and span several archive pages.
func randomOps(r *rand.Rand) (ops []kv.TxnOp) {
	padding := strings.Repeat("_", pick(r, 0, 0, 0, 0, 0, 0, 0, 300, 300, 250<<10))
	for range 1 + r.IntN(12) {
		span := randomSpan(r, 8)
		putsKey := func(o kv.TxnOp) bool { return o.Op == kv.OpPut && span.Contains(o.Key) }
		changesStart := func(o kv.TxnOp) bool {
			return o.Key == span.Start || (o.Op == kv.OpDeleteRange && o.Span.Contains(span.Start))
		}
		if r.IntN(4) == 0 && !slices.ContainsFunc(ops, putsKey) {
			ops = append(ops, kv.TxnOp{Op: kv.OpDeleteRange, Span: span})
		} else if !slices.ContainsFunc(ops, changesStart) {
			ops = append(ops, kv.TxnOp{Op: kv.OpPut, Key: span.Start, Value: fmt.Append(nil, r.IntN(1000), padding)})
		}
	}
	return ops
}

func randomWatch(r *rand.Rand) orderWatch {
	return orderWatch{
		span:     pick(r, record.Span{Start: "k", End: "l"}, randomSpan(r, orderKeys)),
		filter:   pick(r, "", "", "NOPUT", "NODELETE"),
		prev:     r.IntN(2) == 0,
		fragment: r.IntN(2) == 0,
	}
}

// fromSnapshot returns a node that has received a snapshot of n.
func (n *testNode) fromSnapshot(t *testing.T) *testNode {
	t.Helper()
	var file bytes.Buffer
	if err := kv.WriteSnapshot(&file, nil, n.Clone()); err != nil {
		t.Fatal(err)
	}
	_, state, err := kv.ReadSnapshot(&file)
	if err != nil {
		t.Fatal(err)
	}
	other := newTestNode()
	other.Store = storetest.New(state)
	other.start(t)
	return other
}

var (
	notEvents = regexp.MustCompile(`(; )?0@\d+( created)?| …`)
	padding   = strings.NewReplacer(strings.Repeat("_", 250<<10), "+", strings.Repeat("_", 300), "-")
)

// Events arrive in operation order, whether they come from a queue, a large revision, the list of recent events or the
// archive. The order also survives a snapshot.
func TestEventsInOperationOrder(t *testing.T) {
	t.Parallel()
	for seed := range effort.Pick[uint64](6, 60) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			m := &orderModel{revision: 1, values: map[string]string{}}
			check := func(source string, stream *steppedWatch, w orderWatch, start int) {
				t.Helper()
				got := notEvents.ReplaceAllString(padding.Replace(stream.drain()), "")
				if want := padding.Replace(m.want(w, start)); got != want {
					t.Fatalf("the %s watch {%s} received\n%s\nwant\n%s", source, w.options(start), got, want)
				}
			}

			n := serve(t)
			limits := history.Limits{Total: 1 << 30, Block: 1 << 20, Recent: []int64{0, 2000, 8 << 20}[seed%3]}
			n.do(t, kv.Command{Op: kv.OpLimitHistory, Limits: &limits})
			for range 4 {
				n.Hub.SetQueue(100, pick[int64](r, 1000, 64<<20)) // with the lower limit, most revisions are large
				w := randomWatch(r)
				live := n.steppedWatch(directCall(t), t)
				live.open(w.options(0))
				for range 8 {
					next := m.revision + 1
					ops := randomOps(r)
					m.apply(ops)
					n.do(t, txnCommand(ops...))
					check("live", live, w, next)
				}

				for _, node := range []*testNode{n, n.fromSnapshot(t)} {
					n = node
					w := randomWatch(r)
					start := 1 + r.IntN(m.revision)
					replay := n.steppedWatch(directCall(t), t)
					replay.open(w.options(start))
					check("replaying", replay, w, start)
				}
			}
		})
	}
}

// If a transaction changes a key twice, the key's single event is at the position of the last change.
func TestOrderOfNetEffect(t *testing.T) {
	n := serve(t)
	n.put(t, "a", "1", "b", "1", "c", "1")
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "a" range_end: "z"`)
	n.do(t, txnCommand(kv.TxnOp{Op: kv.OpDeleteRange}, kv.TxnOp{Op: kv.OpPut, Key: "b"}))
	w.want("0@4 created", "0@5 delete a=:5 delete c=:5 put b=:5")
}
