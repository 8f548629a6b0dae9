package undo

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/url"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/effort"
)

// randomScript returns a script for newState in which several clients work at the same time, each mostly in its own
// way. It also returns the author of each revision, starting with revision 1.
func randomScript(random *rand.Rand) (script string, authors []string) {
	folders := []string{"", "a/", "a/x/", "a/y/", "b/"}
	operations := []string{"K=V", "K=V", "K=V", "-K", "-K", "K=V Kz=V", "-K Fn=V", "K=leased", "-F", "-F K=V"}
	type habit struct{ author, folder, operation string }
	draw := func() habit {
		return habit{
			author:    []string{"al", "al", "bo"}[random.IntN(3)],
			folder:    folders[random.IntN(len(folders))],
			operation: operations[random.IntN(len(operations))],
		}
	}
	clients := []habit{draw(), draw(), draw()}

	var lines []string
	exists := map[string]bool{}
	for second := 0; len(lines) < 50; second += random.IntN(8) / 7 * random.IntN(5) {
		client := &clients[random.IntN(len(clients))]
		if random.IntN(6) == 0 {
			*client = draw()
		}
		key := fmt.Sprint(client.folder, random.IntN(4))
		ops := strings.NewReplacer("K", key, "F", client.folder, "V", fmt.Sprint(len(lines))).Replace(client.operation)

		before := len(exists)
		for text := range strings.FieldsSeq(ops) {
			if op := parseOp(text); op.Op == kv.OpPut {
				exists[op.Key] = true
			} else {
				maps.DeleteFunc(exists, func(key string, _ bool) bool { return op.Span.Contains(key) })
			}
		}
		if strings.Contains(ops, "=") || len(exists) < before { // otherwise, there would be no revision
			lines = append(lines, fmt.Sprint(second, " ", client.author, " ", ops))
			authors = append(authors, client.author)
		}
	}
	return strings.Join(lines, ";"), authors
}

// version is a key in the model. The zero value is a missing key.
type version struct {
	value    string
	revision int64
}

func (v version) isPermanent() bool { return v.value != "" && v.value != "leased" }

func contents(v *kv.View) map[string]version {
	all := map[string]version{}
	v.Ascend(record.Span{}, func(e record.Entry) bool {
		all[e.Key] = version{string(e.Value), e.ModRevision}
		return true
	})
	return all
}

func sameValues(a, b map[string]version) bool {
	return maps.EqualFunc(a, b, func(x, y version) bool { return x.value == y.value })
}

// runQuery undoes what a query for /v1/undo says.
func runQuery(t *testing.T, s *kv.State, query string) {
	t.Helper()
	q, err := url.ParseQuery(query)
	if err != nil {
		t.Fatal(err)
	}
	l := newLog(s)
	l.Keys = Select(q["key"], q["prefix"], q["match"])
	l.NoPuts = q.Get("events") == api.EventDelete
	var r Range
	if n, _ := fmt.Sscanf(q.Get("change"), "%d-%d", &r.First, &r.Last); n == 1 {
		r.Last = r.First
	} else if len(l.Keys) == 0 {
		t.Fatalf("%s is a range without a selection", query)
	}

	_, source, err := l.Before(r)
	if err != nil {
		t.Fatal(err)
	}
	u := Undo{Base: viewAt(t, s, 0), MaxBytes: 1 << 20, MaxMemory: 1 << 20, Stop: neverStop}
	u.Reserve = func(int) error { return nil }
	u.Apply = func(txn *kv.Txn) error {
		apply(t, s, kv.Command{Op: kv.OpTxn, Txn: txn})
		return nil
	}
	if err := u.Run(source); err != nil {
		t.Fatal(err)
	}
}

// model has the whole store at each revision.
type model struct {
	stores  []map[string]version
	authors []string
}

// undo returns the store after undoing a row, and the row's number of keys. It uses only what a person sees: the row's
// revisions, author, keys and kind of change, and the filter of the list.
func (m *model) undo(a api.Action, filter Selection) (after map[string]version, keys int) {
	old := map[string]version{}
	last := map[string]version{}
	onlyDeletes := strings.Contains(a.Undo, "events=delete")
	for r := a.LastRevision; r >= a.FirstRevision; r-- {
		both := maps.Clone(m.stores[r-1])
		maps.Copy(both, m.stores[r])
		for key := range both {
			from := m.stores[r-1][key]
			to := m.stores[r][key]
			shown := key == a.Key || (a.Key == "" && strings.HasPrefix(key, a.Prefix))
			selected := shown && (filter == nil || filter.Has(key)) && (!onlyDeletes || to.value == "")
			permanent := from.isPermanent() || to.isPermanent()
			if from == to || !selected || m.authors[r-1] != a.By || !permanent {
				continue
			}
			old[key] = from
			if !onlyDeletes {
				old[key] = m.stores[a.FirstRevision-1][key]
				to = m.stores[a.LastRevision][key]
			}
			last[key] = to
		}
	}

	after = maps.Clone(m.stores[len(m.stores)-1])
	for key, v := range old {
		if after[key] == last[key] && v.value != "leased" && after[key].value != "leased" {
			after[key] = v
		}
	}
	maps.DeleteFunc(after, func(_ string, v version) bool { return v.value == "" })
	return after, len(old)
}

// The undo that a row offers reverses the changes that the row shows, and no others. Undoing that undo restores the
// previous values.
func TestRowsUndoWhatTheyShow(t *testing.T) {
	filters := []Selection{
		nil,
		Select(nil, []string{"a/"}, nil),
		Select(nil, []string{"a/x/", "a/1", "b/"}, nil),
		Select(nil, nil, []string{"*1", "a/*2*"}),
	}
	ranges := 0
	for seed := range effort.Pick[uint64](30, 1000) {
		script, authors := randomScript(rand.New(rand.NewPCG(seed, 0)))
		s := newState(t, script, seed%2 == 1)
		m := model{stores: []map[string]version{{}}, authors: authors}
		for r := range s.Revision() {
			m.stores = append(m.stores, contents(viewAt(t, s, r+1)))
		}

		for i := range 2 * len(filters) {
			l := newLog(s)
			l.Keys = filters[i/2]
			l.NoPuts = i%2 == 1
			rows, err := l.Actions(s.Revision(), 100)
			if err != nil {
				t.Fatal(err)
			}
			for _, row := range rows {
				if problem := checkUndo(t, s.Clone(), &m, row, l.Keys); problem != "" {
					t.Fatalf("seed %d, filter %q, row %+v: %s\n%s", seed, l.Keys, row, problem, script)
				}
				if row.LastRevision-row.FirstRevision >= int64(row.Written+row.Deleted) {
					ranges++
				}
			}
		}
	}
	if ranges < 100 {
		t.Errorf("only %d rows had more revisions than keys", ranges)
	}
}

// A key's latest change counts as its creation only if the key was missing before, not if its folder was replaced.
func TestLatestChangeOfEachKey(t *testing.T) {
	for seed := range effort.Pick[uint64](30, 1000) {
		script, _ := randomScript(rand.New(rand.NewPCG(seed, 0)))
		s := newState(t, script, seed%2 == 1)
		l := newLog(s)
		before := map[string]version{}
		for r := int64(1); r <= s.Revision(); r++ {
			after := contents(viewAt(t, s, r))
			for key, now := range after {
				if now.revision != r {
					continue
				}
				_, existed := before[key]
				l.Keys = Select([]string{key}, nil, nil)
				revision, created, err := l.LatestChange(r)
				if err != nil || revision != r || created == existed {
					t.Fatalf("seed %d, key %s: LatestChange returns %d, %t, %v; want %d, %t\n%s",
						seed, key, revision, created, err, r, !existed, script)
				}
			}
			before = after
		}
	}
}

// checkUndo undoes a row, and then that undo. It describes the first difference from the model, if there is one.
func checkUndo(t *testing.T, s *kv.State, m *model, row api.Action, filter Selection) string {
	before := s.Revision()
	want, keys := m.undo(row, filter)
	runQuery(t, s, row.Undo)
	if got := contents(viewAt(t, s, 0)); !sameValues(got, want) || keys != row.Written+row.Deleted {
		return fmt.Sprintf("got %v, want %v and %d keys", got, want, keys)
	}

	runQuery(t, s, fmt.Sprintf("change=%d-%d&match=*", before+1, s.Revision()))
	if got := contents(viewAt(t, s, 0)); !sameValues(got, m.stores[before]) {
		return fmt.Sprintf("undoing the undo gives %v, want %v", got, m.stores[before])
	}
	return ""
}
