package kv

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

func opPut(key, value string) TxnOp { return TxnOp{Op: OpPut, Key: key, Value: []byte(value)} }

func opDel(span record.Span) TxnOp { return TxnOp{Op: OpDeleteRange, Span: span} }

func opGet(span record.Span) TxnOp { return TxnOp{Op: OpGet, Span: span} }

func then(ops ...TxnOp) Command { return Command{Op: OpTxn, Txn: &Txn{Then: ops}} }

func inside(ops ...TxnOp) TxnOp { return TxnOp{Op: OpTxn, Txn: &Txn{Then: ops}} }

func deep(n int) (o TxnOp) {
	for range n {
		if o = inside(o); o.Txn.Then[0].Op == 0 {
			o.Txn.Then = nil
		}
	}
	return o
}

// events returns the events of the history from a revision on, one per line.
func events(s *State, from int64) (lines []string) {
	s.History().Events(from, func(e history.Event) bool {
		what := fmt.Sprintf("put %s=%s v%d c%d", e.Entry.Key, e.Entry.Value, e.Entry.Version, e.Entry.CreateRevision)
		if e.Deleted {
			what = "delete " + e.Entry.Key
		}
		if e.Prev.ModRevision != 0 {
			what += fmt.Sprintf(" was %s of %d", e.Prev.Value, e.Prev.ModRevision)
		}
		lines = append(lines, fmt.Sprintf("%d %s", e.Revision, what))
		return true
	})
	return lines
}

// Each case starts with a=1 (revision 1), b=2 (revision 2) and b/1=3 (revision 3).
func TestTxnRevisionsAndEvents(t *testing.T) {
	tests := []struct {
		name    string
		command Command
		want    []string
	}{
		{"one revision, ascending", then(opPut("z", "1"), opPut("a", "2"), opDel(record.SingleKey("b"))), []string{
			"4 put a=2 v2 c1 was 1 of 1", "4 delete b was 2 of 2", "4 put z=1 v1 c4",
		}},
		{"delete and put is one event", then(opDel(record.Span{}), opPut("b", "9")), []string{
			"4 delete a was 1 of 1", "4 put b=9 v1 c4 was 2 of 2", "4 delete b/1 was 3 of 3",
		}},
		{"put and delete is one event", then(opPut("b", "9"), opDel(record.SingleKey("b"))), []string{"4 delete b was 2 of 2"}},
		{"put and delete of a new key is no event", then(opPut("c", "9"), opDel(record.SingleKey("c"))), nil},
		{"no effect, no revision", then(opDel(record.Prefix("x")), opGet(record.Span{})), nil},
		{"no operation", then(), nil},
		{"a range", Command{Op: OpDeleteRange, Span: record.Prefix("b")}, []string{
			"4 delete b was 2 of 2", "4 delete b/1 was 3 of 3",
		}},
		{"an empty range", Command{Op: OpDeleteRange, Span: between("c", "b")}, nil},
		{"everything", Command{Op: OpDeleteRange}, []string{
			"4 delete a was 1 of 1", "4 delete b was 2 of 2", "4 delete b/1 was 3 of 3",
		}},
		{"separate revisions", txn(Txn{SeparateRevisions: true, Then: []TxnOp{
			opPut("c", "1"), opPut("c", "2"), {Op: OpPut, Key: "a", CreateOnly: true},
			opDel(record.Prefix("b")), opDel(record.Prefix("b")), opPut("b", "3"),
		}}), []string{
			"4 put c=1 v1 c4", "5 put c=2 v2 c4 was 1 of 4",
			"6 delete b was 2 of 2", "6 delete b/1 was 3 of 3", "7 put b=3 v1 c7",
		}},
		{"create only", then(
			TxnOp{Op: OpPut, Key: "a", CreateOnly: true}, TxnOp{Op: OpPut, Key: "c", CreateOnly: true},
		), []string{"4 put c= v1 c4"}},
		{"create only, after a delete", then(opDel(record.SingleKey("a")), TxnOp{Op: OpPut, Key: "a", CreateOnly: true}), []string{
			"4 put a= v1 c4 was 1 of 1",
		}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := NewState()
			apply(t, s, put("a", "1"), put("b", "2"), put("b/1", "3"))
			r := apply(t, s, tt.command)[0]
			if got := events(s, 4); !slices.Equal(got, tt.want) {
				t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(tt.want, "\n"))
			}
			if r.Revision != s.Revision() {
				t.Errorf("result of revision %d, state %d", r.Revision, s.Revision())
			}
		})
	}
}

func TestTxnCompares(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"), put("b", "2"), put("b", "3"), put("e", ""))
	number := func(key string, target Target, op CompareOp, n int64) Compare {
		return Compare{Key: key, Target: target, Op: op, Number: n}
	}
	value := func(key string, op CompareOp, v string) Compare {
		return Compare{Key: key, Target: TargetValue, Op: op, Value: []byte(v)}
	}
	for _, tt := range []struct {
		c    Compare
		want bool
	}{
		{number("b", TargetModRevision, Equal, 3), true},
		{number("b", TargetModRevision, Equal, 2), false},
		{number("b", TargetModRevision, NotEqual, 3), false},
		{number("b", TargetModRevision, Less, 3), false},
		{number("b", TargetModRevision, Less, 4), true},
		{number("b", TargetModRevision, Greater, 3), false},
		{number("b", TargetModRevision, Greater, 2), true},
		{number("b", TargetCreateRevision, Equal, 2), true},
		{number("b", TargetVersion, Equal, 2), true},
		{number("none", TargetModRevision, Equal, 0), true},
		{number("none", TargetVersion, Less, 1), true},
		{number("none", TargetCreateRevision, Greater, -1), true},
		{number("a", TargetExists, Equal, 1), true},
		{number("a", TargetExists, Equal, 0), false},
		{number("a", TargetExists, NotEqual, 0), true},
		{number("none", TargetExists, Equal, 0), true},
		{number("none", TargetExists, NotEqual, 1), true},
		{value("b", Equal, "3"), true},
		{value("b", Less, "30"), true},
		{value("b", Greater, "3"), false},
		{value("b", Greater, ""), true},
		{value("b", NotEqual, "3"), false},
		{value("e", Equal, ""), true},
		{value("none", Equal, ""), false},
		{value("none", NotEqual, ""), true},
		{value("none", Less, "x"), false},
		{value("none", Greater, ""), false},
		{number("a", TargetLease, Equal, 0), true},
		{Compare{Target: TargetVersion, Op: Greater}, true},
		{Compare{Target: TargetVersion, Op: Equal, Number: 1}, false},
		{Compare{Span: between("a", "b"), Target: TargetVersion, Op: Equal, Number: 1}, true},
		{Compare{Span: record.Prefix("x"), Target: TargetModRevision, Op: Equal}, true},
		{Compare{Span: record.Prefix("x"), Target: TargetExists, Op: Equal, Number: 1}, false},
	} {
		r := apply(t, s, Command{Op: OpTxn, Txn: &Txn{If: []Compare{tt.c}, Then: []TxnOp{opGet(record.SingleKey("a"))}}})[0]
		if r.Txn.Succeeded != tt.want {
			t.Errorf("the comparison %+v is %v, want %v", tt.c, r.Txn.Succeeded, tt.want)
		}
		if ran := len(r.Txn.Ops) > 0; ran != tt.want {
			t.Errorf("with the comparison %+v, the Then branch ran: %v, want %v", tt.c, ran, tt.want)
		}
	}
	r := apply(t, s, Command{Op: OpTxn, Txn: &Txn{
		If:   []Compare{number("a", TargetExists, Equal, 1), number("none", TargetExists, Equal, 1)},
		Then: []TxnOp{opDel(record.Span{})}, Else: []TxnOp{opPut("else", "")},
	}})[0]
	if r.Txn.Succeeded || r.Txn.Put != 1 || s.Len() != 4 {
		t.Errorf("with one false comparison of two, the result is %+v with %d keys, want the put in Else and 4 keys",
			r.Txn, s.Len())
	}
}

func TestTxnResults(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"), put("b", "2"), put("c", "3"))
	r := apply(t, s, then(
		opPut("d", "4"),
		opDel(record.SingleKey("a")),
		TxnOp{Op: OpGet, Limit: 2},
		TxnOp{Op: OpGet, Span: record.Span{Start: "d"}, KeysOnly: true},
		TxnOp{Op: OpPut, Key: "b", CreateOnly: true},
	))[0].Txn
	r.History = nil // see TestResultHasDeletedEntries
	b := record.Entry{Key: "b", Value: []byte("2"), CreateRevision: 2, ModRevision: 2, Version: 1}
	c := record.Entry{Key: "c", Value: []byte("3"), CreateRevision: 3, ModRevision: 3, Version: 1}
	d := record.Entry{Key: "d", Value: []byte("4"), CreateRevision: 4, ModRevision: 4, Version: 1}
	bare := d
	bare.Value = nil
	want := &TxnResult{Succeeded: true, Put: 1, Deleted: 1, Skipped: 1, Ops: []OpResult{
		{Op: OpPut, Entry: d},
		{Op: OpDeleteRange, Deleted: 1},
		{Op: OpGet, Items: []record.Entry{b, c}, Count: 3},
		{Op: OpGet, Items: []record.Entry{bare}, Count: 1},
		{Op: OpPut, Existed: true, Skipped: true},
	}}
	if !reflect.DeepEqual(r, want) {
		t.Errorf("\n got %+v\nwant %+v", r, want)
	}
	brief := apply(t, s, txn(Txn{CountsOnly: true, Then: []TxnOp{opPut("x", ""), opPut("a", "")}}))[0].Txn
	if brief.Ops != nil || brief.Put != 2 {
		t.Errorf("counts only: %+v", brief)
	}
}

// A view must execute a read-only transaction with the same result as the log, and must not change
// the state.
func TestReadOnlyTxn(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"), put("b", "2"), put("c", "3"))
	exists := []Compare{{Key: "a", Target: TargetExists, Op: Equal, Number: 1}}
	inner := Txn{If: exists, Then: []TxnOp{opGet(record.SingleKey("b"))}, Else: []TxnOp{opGet(record.SingleKey("c"))}}
	reads := then(opGet(record.Span{}), TxnOp{Op: OpTxn, Txn: &inner})
	v, err := s.View(0)
	if err != nil || !reads.ReadOnly() {
		t.Fatal(err, reads.ReadOnly())
	}
	before := s.Hash()
	got := v.Txn(&reads)
	if s.Hash() != before || len(got.Txn.Ops) != 3 {
		t.Errorf("the state has changed, or there are %d results", len(got.Txn.Ops))
	}
	if want := apply(t, s, reads)[0]; !reflect.DeepEqual(got, want) {
		t.Errorf("\n got %+v\nwant %+v", got, want)
	}
	large := Command{Op: OpTxn, Txn: &Txn{}}
	apply(t, s, put("large", strings.Repeat("v", MaxTxnReadBytes/2+1)))
	large.Txn.Then = []TxnOp{opGet(record.SingleKey("large")), opGet(record.SingleKey("large"))}
	if got := v.Txn(&large); got.Refused != RefusedTooLarge {
		t.Errorf("too large: %+v", got)
	}
	reads.By = "nobody@1"
	if got := v.Txn(&reads); got.Refused != RefusedForbidden {
		t.Errorf("with a deleted token: %+v", got)
	}
	for _, o := range []TxnOp{opPut("a", ""), opDel(record.Span{}), deep(3)} {
		if c := (Command{Op: OpTxn, Txn: &Txn{Else: []TxnOp{o}}}); c.ReadOnly() != (o.Op == OpTxn) {
			t.Errorf("%+v: ReadOnly returns %v", o, c.ReadOnly())
		}
	}
}

// The comparisons of nested transactions are evaluated before any operation, and all results are in
// one list.
func TestNestedTxn(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"))
	is := func(n int64) []Compare { return []Compare{{Key: "a", Target: TargetVersion, Op: Equal, Number: n}} }
	r := apply(t, s, then(
		opPut("a", "2"),
		TxnOp{Op: OpTxn, Txn: &Txn{If: is(1), Then: []TxnOp{
			opPut("b", ""),
			{Op: OpTxn, Txn: &Txn{If: is(2), Then: []TxnOp{opDel(record.Span{})}}},
		}}},
		opGet(record.Prefix("b")),
	))[0].Txn
	var done []string
	for _, o := range r.Ops {
		done = append(done, fmt.Sprintf("%d %v %d", o.Op, o.Existed, o.Count))
	}
	want := "1 true 0, 4 true 0, 1 false 0, 4 false 0, 9 false 1"
	if got := strings.Join(done, ", "); got != want || r.Put != 2 || s.Revision() != 2 {
		t.Errorf("%s, want %s; %d put, revision %d", got, want, r.Put, s.Revision())
	}
}

func TestTxnCompareLimit(t *testing.T) {
	s := NewState()
	b := Batch{}
	for i := range MaxTxnItems + 1 {
		b.Commands = append(b.Commands, put(fmt.Sprint(i), ""))
	}
	s.Apply(1, &b, nil)
	all := []Compare{{Target: TargetVersion, Op: Equal, Number: 1}}
	for _, c := range []Command{txn(Txn{If: all}), txn(Txn{Else: []TxnOp{{Op: OpTxn, Txn: &Txn{If: all}}}})} {
		if r := apply(t, s, c)[0]; r.Refused != RefusedTooLarge {
			t.Errorf("a comparison of MaxTxnItems+1 keys has refusal %d, want RefusedTooLarge", r.Refused)
		}
	}
	if r := apply(t, s, del("0"), txn(Txn{If: all}))[1]; r.Refused != NotRefused || !r.Txn.Succeeded {
		t.Errorf("a comparison of MaxTxnItems keys has refusal %d and result %+v, want success", r.Refused, r.Txn)
	}
}

func TestTxnMissingLease(t *testing.T) {
	s := NewState()
	apply(t, s, put("a", "1"))
	missing := TxnOp{Op: OpPut, Key: "z", Lease: 5}
	before := dump(s)
	for name, c := range map[string]Command{
		"then":        then(opPut("a", "2"), missing),
		"each":        txn(Txn{SeparateRevisions: true, Then: []TxnOp{opPut("a", "2"), missing}}),
		"else":        txn(Txn{If: []Compare{{Key: "a", Target: TargetVersion, Op: Equal}}, Else: []TxnOp{missing}}),
		"create only": then(TxnOp{Op: OpPut, Key: "a", Lease: 5, CreateOnly: true}),
	} {
		r := apply(t, s, c)[0]
		if r.Refused != RefusedNoLease || r.Revision != 1 || r.Txn != nil {
			t.Errorf("%s: the result is %+v, want only RefusedNoLease at revision 1", name, r)
		}
	}
	s.SetApplied(1)
	if got := dump(s); got != before {
		t.Errorf("after the refused transactions, the state is\n%s\nwant\n%s", got, before)
	}
	// The other branch is not checked.
	c := Command{Op: OpTxn, Txn: &Txn{Then: []TxnOp{opPut("a", "2")}, Else: []TxnOp{missing}}}
	if r := apply(t, s, c)[0]; r.Refused != NotRefused {
		t.Errorf("a missing lease in the branch that is not taken causes refusal %d, want none", r.Refused)
	}
}

// If a transaction removes the last key from an implicit lease and then attaches another one, the
// lease must remain.
func TestTxnMovesImplicitLease(t *testing.T) {
	s := NewState()
	apply(t, s, Command{Op: OpPut, Key: "a", TTL: time.Second})
	apply(t, s, then(opPut("a", ""), TxnOp{Op: OpPut, Key: "b", Lease: 1}))
	if l, ok := s.Lease(1); !ok || l.Keys != 1 {
		t.Errorf("after its key was replaced, the lease is %+v (found: %v), want it to have 1 key", l, ok)
	}
	apply(t, s, then(opDel(record.SingleKey("b")), opPut("c", "")))
	if s.Leases() != 0 {
		t.Errorf("%d leases remain after the last leased key was deleted, want 0", s.Leases())
	}
}

func TestValidate(t *testing.T) {
	long, ttl, many := strings.Repeat("k", record.MaxKeySize+1), 5*time.Second, make([]int64, MaxRevisions+1)
	compare := func(c Compare) Command { return txn(Txn{If: []Compare{c}}) }
	is := []Compare{{Key: "a", Target: TargetVersion, Op: Equal}}
	putA := []TxnOp{opPut("a", "")}
	for name, c := range map[string]Command{
		"unknown op":                        {Op: 10},
		"get without a transaction":         {Op: OpGet},
		"TTL and lease":                     {Op: OpPut, Key: "a", TTL: ttl, Lease: 1},
		"TTL of a microsecond":              {Op: OpPut, Key: "a", TTL: time.Microsecond},
		"TTL between milliseconds":          {Op: OpPut, Key: "a", TTL: ttl + 1},
		"TTL too long":                      {Op: OpPut, Key: "a", TTL: MaxTTL + time.Millisecond},
		"negative TTL":                      {Op: OpPut, Key: "a", TTL: -ttl},
		"reserved lease":                    {Op: OpPut, Key: "a", Lease: -1},
		"unknown precondition":              {Op: OpPut, Key: "a", If: Precondition{Kind: 5}},
		"no revisions":                      {Op: OpDelete, Key: "a", If: Precondition{Kind: CheckAnyOf}},
		"too many revisions":                {Op: OpDelete, Key: "a", If: Precondition{Kind: CheckNoneOf, Revisions: many}},
		"negative revision":                 {Op: OpDelete, Key: "a", If: Precondition{Kind: CheckAnyOf, Revisions: []int64{-1}}},
		"long start":                        {Op: OpDeleteRange, Span: record.Span{Start: long + "k"}},
		"long end":                          {Op: OpDeleteRange, Span: record.Span{End: long + "k"}},
		"grant without TTL":                 {Op: OpGrant},
		"keep-alive without a lease":        {Op: OpKeepAlive},
		"keep-alive, invalid TTL":           {Op: OpKeepAlive, Lease: 1, TTL: 1},
		"revoke without a lease":            {Op: OpRevoke},
		"negative clock":                    {Op: OpAdvanceClock, Advance: ClockAdvance{Clock: -1}},
		"clock above the limit":             {Op: OpAdvanceClock, Advance: ClockAdvance{Clock: maxMillis + 1}},
		"negative wall clock of an advance": {Op: OpAdvanceClock, Advance: ClockAdvance{Wall: -1}},
		"negative wall clock":               {Op: OpGrant, TTL: ttl, Wall: -1},
		"wall clock above the limit":        {Op: OpGrant, TTL: ttl, Wall: maxMillis + 1},
		"empty idempotency key":             {Op: OpDelete, Key: "a", IdempotencyKey: &IdempotencyKey{}},
		"long idempotency key":              {Op: OpDelete, Key: "a", IdempotencyKey: &IdempotencyKey{Key: long[:MaxIdempotencyKey+1]}},
		"missing transaction":               {Op: OpTxn},
		"comparison of a long span":         compare(Compare{Span: record.Span{Start: long + "k"}, Target: TargetVersion, Op: Equal}),
		"too many skipped leases":           {Op: OpBumpRevision, Lease: MaxSkippedLease + 1},
		"reserved renewed lease":            {Op: OpAdvanceClock, Advance: ClockAdvance{Renewed: []int64{-2, -1}}},
		"renewed leases out of order":       {Op: OpAdvanceClock, Advance: ClockAdvance{Renewed: []int64{1, -2}}},
		"reserved chosen lease":             {Op: OpGrant, TTL: ttl, Lease: -1},
		"put twice, once nested":            then(opPut("a", ""), inside(opPut("a", ""))),
		"put nested, then outside":          then(inside(opPut("a", "")), opPut("a", "")),
		"put nested twice":                  then(inside(opPut("a", "")), inside(opPut("a", ""))),
		"a value kept and replaced":         then(TxnOp{Op: OpPut, Key: "a", Value: []byte("1"), KeepValue: true}),
		"a lease kept and replaced":         then(TxnOp{Op: OpPut, Key: "a", Lease: 1, KeepLease: true}),
		"missing nested transaction":        then(TxnOp{Op: OpTxn}),
		"nested import":                     then(TxnOp{Op: OpTxn, Txn: &Txn{SeparateRevisions: true}}),
		"too many levels":                   then(deep(MaxTxnDepth + 1)),
		"compare operator 0":                compare(Compare{Key: "a", Target: TargetVersion}),
		"compare operator 5":                compare(Compare{Key: "a", Target: TargetVersion, Op: 5}),
		"compare target 0":                  compare(Compare{Key: "a", Op: Equal}),
		"compare target 7":                  compare(Compare{Key: "a", Target: 7, Op: Equal}),
		"exists less":                       compare(Compare{Key: "a", Target: TargetExists, Op: Less}),
		"exists 2":                          compare(Compare{Key: "a", Target: TargetExists, Op: Equal, Number: 2}),
		"put twice":                         then(opPut("a", ""), opPut("b", ""), opPut("a", "")),
		"put, deleted and put again":        then(opPut("a", ""), opDel(record.Span{}), opPut("a", "")),
		"put twice in else":                 txn(Txn{Else: []TxnOp{opPut("a", ""), opPut("a", "")}}),
		"put without key":                   then(opPut("", "")),
		"put with TTL and lease":            then(TxnOp{Op: OpPut, Key: "a", TTL: ttl, Lease: 1}),
		"delete of one key":                 then(TxnOp{Op: OpDelete, Key: "a"}),
		"op 0":                              then(TxnOp{}),
		"negative limit":                    then(TxnOp{Op: OpGet, Limit: -1}),
		"long start in a get":               then(opGet(record.Span{Start: long + "k"})),
		"get in an import":                  txn(Txn{SeparateRevisions: true, Then: []TxnOp{opGet(record.Span{})}}),
		"else in an import":                 txn(Txn{SeparateRevisions: true, Else: putA}),
		"transaction in an import":          txn(Txn{SeparateRevisions: true, If: is, Then: []TxnOp{inside(putA...)}}),
		"invalid put in an import":          txn(Txn{SeparateRevisions: true, Then: []TxnOp{opPut("", "")}}),
	} {
		if err := (&Batch{Commands: []Command{put("a", ""), c}}).validate(); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	for name, c := range map[string]Command{
		"span of the longest key":       {Op: OpDeleteRange, Span: record.SingleKey(long[1:])},
		"shortest TTL":                  {Op: OpGrant, TTL: time.Millisecond},
		"longest TTL":                   {Op: OpGrant, TTL: MaxTTL},
		"deleted, put and read":         then(opDel(record.Span{}), opPut("a", ""), opGet(record.Span{}), opPut("b", "")),
		"put, then deleted":             then(opPut("a", ""), inside(opPut("b", "")), opDel(record.Span{})),
		"maximum number of levels":      then(deep(MaxTxnDepth)),
		"put in both nested branches":   then(TxnOp{Op: OpTxn, Txn: &Txn{Then: putA, Else: putA}}, opPut("b", "")),
		"put in both branches":          txn(Txn{Then: putA, Else: putA}),
		"a key many times in an import": txn(Txn{SeparateRevisions: true, Then: append(putA, opDel(record.Span{}), putA[0])}),
		"invalid but unused fields":     {Op: OpDelete, Key: "a", TTL: -1, Lease: -1, Txn: &Txn{Else: []TxnOp{{}}}},
	} {
		if err := (&Batch{Commands: []Command{c}}).validate(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestPreconditions(t *testing.T) {
	// a has mod revision 2, b is absent.
	for _, tt := range []struct {
		key       string
		kind      Check
		revisions []int64
		want      bool
	}{
		{"a", CheckNothing, nil, true},
		{"b", CheckNothing, nil, true},
		{"a", CheckExists, nil, true},
		{"b", CheckExists, nil, false},
		{"a", CheckAbsent, nil, false},
		{"b", CheckAbsent, nil, true},
		{"a", CheckAnyOf, []int64{1, 2}, true},
		{"a", CheckAnyOf, []int64{1, 3}, false},
		{"b", CheckAnyOf, []int64{0}, false},
		{"a", CheckNoneOf, []int64{1, 2}, false},
		{"a", CheckNoneOf, []int64{1, 3}, true},
		{"b", CheckNoneOf, []int64{0}, true},
	} {
		for _, op := range []Op{OpPut, OpDelete} {
			s := NewState()
			apply(t, s, put("a", "1"), Command{Op: OpPut, Key: "a", Value: []byte("2"), TTL: time.Second, Wall: 5})
			before := s.Hash()
			present, exists := s.Get(tt.key)
			r := apply(t, s, Command{Op: op, Key: tt.key, If: Precondition{tt.kind, tt.revisions}})[0]
			name := fmt.Sprintf("operation %v with %+v", op, tt)
			switch {
			case (r.Refused == NotRefused) != tt.want:
				t.Errorf("%s has refusal %d, want it to be accepted: %v", name, r.Refused, tt.want)
			case tt.want:
			case r.Refused != RefusedCondition || r.Revision != 2:
				t.Errorf("%s has refusal %d at revision %d, want RefusedCondition at 2", name, r.Refused, r.Revision)
			case s.Hash() != before:
				t.Errorf("%s was refused, but changed the state", name)
			case r.Existed != exists || !reflect.DeepEqual(r.Entry, present):
				t.Errorf("%s returned %+v (existed: %v), want %+v (%v)", name, r.Entry, r.Existed, present, exists)
			}
		}
	}
}

// Every member validates a command, so a client must not be able to make this take quadratic time (here: minutes).
func TestValidateManyNestedTxns(t *testing.T) {
	var ops []TxnOp
	for i := range 40_000 {
		ops = append(ops, opPut(fmt.Sprint(i), ""))
	}
	c, start := then(append(ops, slices.Repeat([]TxnOp{inside()}, len(ops))...)...), time.Now()
	if err := c.Validate(); err != nil || time.Since(start) > 20*time.Second {
		t.Errorf("%v after %v", err, time.Since(start))
	}
}

// After a transaction is rolled back, the state must still pass dropped changes to the watches.
func TestUndoKeepsBeforeDrop(t *testing.T) {
	s, calls := NewState(), 0
	s.BeforeDrop(func(history.History, int64) { calls++ })
	ops := []TxnOp{{Op: OpPut, Key: "k", Value: make([]byte, MaxStoredResultBytes)}, {Op: OpGet}}
	r := apply(t, s, Command{Op: OpTxn, Txn: &Txn{Then: ops}, IdempotencyKey: &IdempotencyKey{Key: "i"}})[0]
	if r.Refused != RefusedTooLarge {
		t.Errorf("the transaction has refusal %d, want RefusedTooLarge", r.Refused)
	}
	apply(t, s, put("k", ""), dropThrough(1))
	if calls != 1 {
		t.Errorf("the BeforeDrop function was called %d times, want 1", calls)
	}
}

func TestResultHasDeletedEntries(t *testing.T) {
	for _, recent := range []int64{0, 1 << 20} {
		s := NewClusterState()
		apply(t, s, limitHistory(1, recent), put("a", "1"), put("b", "2")) // with 0, the history is dropped at once
		ops := []TxnOp{{Op: OpGet, Limit: 1}, {Op: OpDeleteRange}}
		result := apply(t, s, Command{Op: OpTxn, Txn: &Txn{Then: ops}}, put("a", "later"))[0]

		got := ""
		result.Txn.History.Events(result.Revision, func(e history.Event) bool {
			got += e.Prev.Key + string(e.Prev.Value)
			return true
		})
		if got != "a1b2" {
			t.Errorf("with %d bytes of recent events, the deleted entries are %q, want a1b2", recent, got)
		}
	}
}
