package kv

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"pontoon/internal/data/record"
)

func inRestore(restore uint64, c Command) Command {
	c.Restore = restore
	return c
}

func beginRestore(restore uint64) Command { return Command{Op: OpBeginRestore, Restore: restore} }

func finishRestore(restore uint64, saved ...SavedToken) Command {
	return Command{Op: OpFinishRestore, Restore: restore, Saved: saved, By: Anonymous}
}

func TestLatestRestoreOpensTheCluster(t *testing.T) {
	admin := SavedToken{Token: Token{Name: "admin", Rights: AllRights}}
	reader := SavedToken{Token: Token{Name: "reader"}}
	leased := Command{Op: OpPut, Key: "leased", TTL: time.Hour}
	once := put("once", "v")
	once.IdempotencyKey = &IdempotencyKey{Key: "the same in both restores"}

	s := NewClosedState()
	for i, step := range []struct {
		command Command
		refused Refusal
		keys    []string
		open    bool
	}{
		{finishRestore(1), RefusedSuperseded, nil, false}, // it has not begun
		{beginRestore(1), NotRefused, nil, false},
		{inRestore(1, leased), NotRefused, []string{"leased"}, false},
		{inRestore(1, once), NotRefused, []string{"leased", "once"}, false},
		{beginRestore(2), NotRefused, nil, false},
		{inRestore(1, put("late", "v")), RefusedSuperseded, nil, false},
		{finishRestore(1, admin), RefusedSuperseded, nil, false},
		{inRestore(2, once), NotRefused, []string{"once"}, false},
		{finishRestore(2, reader), RefusedLastToken, []string{"once"}, false},
		{finishRestore(2, admin, reader), NotRefused, []string{"once"}, true},
		{beginRestore(3), RefusedSuperseded, []string{"once"}, true},
		{inRestore(2, del("once")), RefusedSuperseded, []string{"once"}, true},
	} {
		result := apply(t, s, step.command)[0]
		_, s = restore(t, snapshot(t, nil, s))
		var keys []string
		s.Ascend("", func(e record.Entry) bool {
			keys = append(keys, e.Key)
			return true
		})
		if result.Refused != step.refused || !slices.Equal(keys, step.keys) || s.AwaitsRestore() == step.open {
			t.Fatalf("step %d: refusal %d, keys %q, open %t; want %d, %q, %t",
				i, result.Refused, keys, !s.AwaitsRestore(), step.refused, step.keys, step.open)
		}
		if s.NeedsToken() != step.open {
			t.Fatalf("step %d: NeedsToken is %t, want %t", i, s.NeedsToken(), step.open)
		}
	}

	if s.Leases() != 0 {
		t.Errorf("%d leases of the first restore remain", s.Leases())
	}
	if oldest := s.History().Compacted(); oldest != s.Revision() {
		t.Errorf("revision %d can be read, although the backup is complete only at %d", oldest, s.Revision())
	}
}

func TestHashCoversTheAwaitedRestore(t *testing.T) {
	begun := NewClosedState()
	apply(t, begun, beginRestore(1))
	hashes := map[uint64]bool{NewClusterState().Hash(): true, NewClosedState().Hash(): true, begun.Hash(): true}
	if len(hashes) != 3 {
		t.Errorf("three different states have %d hashes", len(hashes))
	}
}

func goldenRestore() Batch {
	return Batch{Member: 1, Incarnation: 1, Seq: 1, Commands: []Command{
		beginRestore(1 << 63),
		inRestore(1<<63, Command{Op: OpTxn, Txn: &Txn{}, Revised: true, Series: 7}),
		finishRestore(1<<63, SavedToken{Token: Token{Name: "app"}}),
	}}
}

func TestGoldenClosedCluster(t *testing.T) {
	want := goldenRestore()
	var got Batch
	if err := DecodeBatch(golden(t, "batch-v1-closed.hex", encode(want)), &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("decoded %+v with error %v, want %+v", got, err, want)
	}
	for _, c := range want.Commands {
		if c.Level() != RestoreLevel {
			t.Errorf("%s has level %d, want %d", c.operation().name, c.Level(), RestoreLevel)
		}
	}

	s := NewClosedState()
	apply(t, s, want.Commands[0])
	if _, read := restore(t, golden(t, "snapshot-v1-closed.hex", snapshot(t, nil, s))); read.restore != s.restore {
		t.Errorf("the snapshot has %+v, want %+v", read.restore, s.restore)
	}
}
