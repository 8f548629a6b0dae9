package listappend

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

type (
	reads   map[string][]int64
	appends map[string]int64
)

// txn is a transaction that ran at the same time as all others.
func txn(r reads, a appends) Txn { return Txn{End: 100, Read: r, Append: a} }

func TestCheck(t *testing.T) {
	first := func(t Txn) Txn { t.End = 1; return t }
	last := func(t Txn) Txn { t.Start = 2; return t }
	unknown := func(t Txn) Txn { t.End = 0; return t }
	failed := func(t Txn) Txn { t.Failed = true; return t }
	for name, x := range map[string]struct {
		want    string // the start of the error
		history []Txn
	}{
		"nothing": {"", nil},
		"two transactions, one after the other": {"", []Txn{
			first(txn(reads{"a": {}}, appends{"a": 1, "b": 1})),
			last(txn(reads{"a": {1}, "b": {1}}, appends{"b": 2})),
			txn(reads{"a": {1}, "b": {1, 2}}, nil),
		}},
		"two transactions append to two lists in opposite orders": {"G0:", []Txn{
			txn(nil, appends{"a": 1, "b": 1}), txn(nil, appends{"a": 2, "b": 2}),
			txn(reads{"a": {1, 2}}, nil), txn(reads{"b": {2, 1}}, nil),
		}},
		"two transactions see each other's appends": {"G1c:", []Txn{
			txn(reads{"b": {1}}, appends{"a": 1}), txn(reads{"a": {1}}, appends{"b": 1}),
		}},
		"a transaction sees half of another one": {"G-single:", []Txn{
			txn(nil, appends{"a": 1, "b": 1}), txn(reads{"a": {1}, "b": {}}, nil),
		}},
		"an update is lost": {"G-single:", []Txn{
			txn(reads{"a": {}}, appends{"a": 1}), txn(reads{"a": {}}, appends{"a": 2}), txn(reads{"a": {1, 2}}, nil),
		}},
		"two transactions do not see each other's appends": {"G2-item:", []Txn{
			txn(reads{"a": {}}, appends{"b": 1}), txn(reads{"b": {}}, appends{"a": 1}),
			txn(reads{"a": {1}}, nil), txn(reads{"b": {1}}, nil),
		}},
		"two readers see two appends in opposite orders": {"G2-item:", []Txn{
			txn(nil, appends{"a": 1}), txn(nil, appends{"b": 1}),
			txn(reads{"a": {1}, "b": {}}, nil), txn(reads{"a": {}, "b": {1}}, nil),
		}},
		"later appends come first": {"G0-realtime:", []Txn{
			first(txn(nil, appends{"a": 1})), last(txn(nil, appends{"a": 2})), txn(reads{"a": {2, 1}}, nil),
		}},
		"a transaction sees a later one": {"G1c-realtime:", []Txn{
			first(txn(reads{"a": {1}}, nil)), last(txn(nil, appends{"a": 1})),
		}},
		"a stale read": {"G-single-realtime:", []Txn{
			first(txn(nil, appends{"a": 1})), last(txn(reads{"a": {}}, nil)), txn(reads{"a": {1}}, nil),
		}},
		"an append is lost": {"G-single-realtime:", []Txn{
			first(txn(nil, appends{"a": 1})), last(txn(reads{"a": {}}, nil)),
		}},
		"two readers miss an append, one of them after its end": {"G2-item-realtime:", []Txn{
			first(txn(nil, appends{"a": 1})), last(txn(reads{"b": {}}, nil)), txn(reads{"a": {}}, appends{"b": 1}),
		}},
		"an append without a response took effect late, or never": {"", []Txn{
			unknown(txn(nil, appends{"a": 1})), unknown(txn(nil, appends{"a": 2})),
			first(txn(reads{"a": {}}, nil)), last(txn(reads{"a": {1}}, nil)),
		}},
		"half of a transaction without a response is visible": {"G-single:", []Txn{
			unknown(txn(nil, appends{"a": 1, "b": 1})), txn(reads{"a": {1}, "b": {}}, nil),
		}},
		"a failed append is visible":    {"G1a:", []Txn{failed(txn(nil, appends{"a": 1})), txn(reads{"a": {1}}, nil)}},
		"a failed append had no effect": {"", []Txn{failed(txn(nil, appends{"a": 1})), txn(reads{"a": {}}, nil)}},
		"nobody appended this number":   {"phantom:", []Txn{txn(reads{"a": {1}}, nil)}},
		"an append took effect twice":   {"duplicate:", []Txn{txn(nil, appends{"a": 1}), txn(reads{"a": {1, 1}}, nil)}},
		"two versions of a list": {"incompatible order:", []Txn{
			txn(nil, appends{"a": 1}), txn(nil, appends{"a": 2}), txn(nil, appends{"a": 3}),
			txn(reads{"a": {1, 2}}, nil), txn(reads{"a": {2, 1, 3}}, nil),
		}},
	} {
		err := Check(x.history)
		if x.want == "" {
			if err != nil {
				t.Errorf("%s: Check returned %v, want nil", name, err)
			}
		} else if err == nil || !strings.HasPrefix(err.Error(), x.want) {
			t.Errorf("%s: Check returned %v, want an error that starts with %q", name, err, x.want)
		}
	}
}

// Random transactions take effect at some time between request and response. This is accepted. If a single one of them
// reads its lists at two different times, it is not.
func TestRandomHistories(t *testing.T) {
	for seed := range uint64(20) {
		if err := Check(randomHistory(seed, -1)); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		if err := Check(randomHistory(seed, 550)); err == nil || !strings.HasPrefix(err.Error(), "G-single:") {
			t.Errorf("seed %d: transaction 550 reads inconsistent data: %v", seed, err)
		}
	}
}

// randomHistory returns 1,000 transactions of 20 clients. The one with the number broken reads b before, and a after, a
// transaction that appends to both.
func randomHistory(seed uint64, broken int) (history []Txn) {
	r := rand.New(rand.NewPCG(seed, 0))
	lists := map[string][]int64{}
	read := func(names ...string) reads {
		out := reads{}
		for _, name := range names {
			out[name] = slices.Clone(lists[name])
		}
		return out
	}
	for i := range 1000 {
		at := time.Duration(i+1) * time.Millisecond
		x := Txn{Client: i % 20, Start: at - rand.N(10*time.Millisecond), End: at + rand.N(10*time.Millisecond)}
		x.Read = read("a", fmt.Sprint("b", i/100))
		switch {
		case i == broken:
			last := len(x.Read["a"]) - 1
			x.Read["a"] = x.Read["a"][:last]
		case i == broken-1 || r.IntN(3) == 0:
			x.Append = appends{"a": int64(i), fmt.Sprint("b", i/100): int64(i)}
		}
		for list, value := range x.Append {
			lists[list] = append(lists[list], value)
		}
		if i != broken && r.IntN(20) == 0 {
			x.End = 0
		}
		history = append(history, x)
	}
	return history
}
