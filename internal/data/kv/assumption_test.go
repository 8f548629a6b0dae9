package kv

import (
	"reflect"
	"testing"
	"time"

	"pontoon/internal/data/record"
)

func TestAssumption(t *testing.T) {
	withTTL := func(key string) Command { return Command{Op: OpPut, Key: key, TTL: time.Hour} }
	const (
		none = iota // the number of assumptions, from the first, that refuse the transaction
		strict
		complete
		all
	)
	assumptions := []Assumption{{Strict: true}, {Complete: true}, {}}
	for _, test := range []struct {
		name      string
		meanwhile []Command
		refusedBy int
	}{
		{"nothing", nil, none},
		{"another prefix", []Command{put("q/a", "")}, none},
		{"keys with leases", []Command{withTTL("p/lock"), del("p/lock"), withTTL("p/lock2")}, none},
		{"a key that is written anyway", []Command{put("p/put", "x")}, strict},
		{"a key that is deleted anyway", []Command{put("p/delete", "x")}, strict},
		{"a temporary key", []Command{put("p/new", ""), del("p/new")}, strict},
		{"a new key", []Command{put("p/new", "")}, complete},
		{"a key that loses its lease", []Command{put("p/lock", "")}, complete},
		{"a kept key is changed", []Command{put("p/kept", "x")}, all},
		{"a kept key is deleted", []Command{del("p/kept")}, all},
		{"a written key gains a lease", []Command{withTTL("p/put")}, all},
		{"a deleted key gains a lease", []Command{withTTL("p/delete")}, all},
		{"the history is gone", []Command{del("p/kept"), {Op: OpEraseHistory}}, all},
	} {
		for i, assumption := range assumptions {
			s := NewState()
			apply(t, s, limitHistory(1<<20, 1<<20))
			assumption.Span = record.Prefix("p/")
			assumption.Kept = apply(t, s, put("p/kept", ""))[0].Revision
			assumption.Since = apply(t, s, put("p/delete", ""), withTTL("p/lock"))[1].Revision
			apply(t, s, test.meanwhile...)

			before := s.Revision()
			txn := &Txn{Then: []TxnOp{{Op: OpDeleteRange, Span: record.SingleKey("p/delete")}, {Op: OpPut, Key: "p/put"}}}
			result := apply(t, s, Command{Op: OpPlannedTxn, Txn: txn, Assumption: &assumption})[0]
			want := i < test.refusedBy
			if refused := result.Refused == RefusedCondition; refused != want || (s.Revision() == before) != want {
				t.Errorf("%s, with the assumption %+v: the result is %+v, want a refusal: %t", test.name, assumption, result, want)
			}
		}
	}
}

// The result reveals whether keys in the span have changed.
func TestAssumptionNeedsTheRightToRead(t *testing.T) {
	s := NewState()
	apply(t, s, createToken("admin", 0, AllRights), createToken("app", 0, writes("a/")))
	app, _ := s.Token("app")
	for prefix, want := range map[string]bool{"a/": true, "b/": false} {
		c := &Command{Op: OpPlannedTxn, Txn: &Txn{}, Assumption: &Assumption{Span: record.Prefix(prefix)}, By: app.Principal}
		if got := s.Allowed(c); got != want {
			t.Errorf("an assumption for %s is allowed: %t, want %t", prefix, got, want)
		}
	}
}

func TestGoldenAssumption(t *testing.T) {
	want := Batch{Commands: []Command{{
		Op:         OpPlannedTxn,
		Txn:        &Txn{Then: []TxnOp{{Op: OpPut, Key: "p/a", Value: []byte("v")}}, CountsOnly: true},
		Assumption: &Assumption{Span: record.Prefix("p/"), Since: 300, Kept: 7, Complete: true},
	}}}
	var got Batch
	if err := DecodeBatch(golden(t, "batch-v1-assumption.hex", encode(want)), &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and %v, want %+v", got, err, want)
	}
}
