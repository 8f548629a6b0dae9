package undo

import (
	"strings"
	"testing"

	"pontoon/internal/data/kv"
)

// applySeries applies one transaction of an undo, as a cluster with the given feature level proposes it. The operations
// are written as for newState.
func applySeries(t *testing.T, s *kv.State, level int, second int64, series uint64, ops string) {
	t.Helper()
	txn := &kv.Txn{SeparateRevisions: true}
	for text := range strings.FieldsSeq(ops) {
		txn.Then = append(txn.Then, parseOp(text))
	}
	c := &kv.Command{Op: kv.OpTxn, Txn: txn, Series: series, Wall: (1e9 + second) * 1000, By: principal(t, s, "al")}

	var batch kv.Batch
	entry := kv.AppendBatch(nil, 1, 1, 1, kv.AppendCommand(nil, c.AtLevel(level)))
	if err := kv.DecodeBatch(entry, &batch); err != nil {
		t.Fatal(err)
	}
	apply(t, s, batch.Commands[0])
}

func TestSeriesIsOneRow(t *testing.T) {
	for _, archived := range []bool{false, true} {
		s := newState(t, "0 al c/1=old d/1=old", archived)
		applySeries(t, s, 2, 0, 7, "a/1= b/1= -c/1")
		applySeries(t, s, 2, 9, 7, "d/1=new e/1=") // the same request, after a long pause
		applySeries(t, s, 2, 9, 8, "d/1=newer f/1=")
		want := "7-8 al +2 -0 *; 2-6 al +4 -1 *; 1 al +2 -0 *"
		if got := actionsText(t, newLog(s), s.Revision(), 100); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}

		rows, err := newLog(s).Actions(s.Revision(), 2)
		if err != nil {
			t.Fatal(err)
		}
		runQuery(t, s, rows[1].Undo)
		if got := contents(viewAt(t, s, 0)); len(got) != 3 || got["c/1"].value != "old" || got["d/1"].value != "newer" {
			t.Errorf("after undoing the first series, the store has %v, want c/1=old, d/1=newer and f/1", got)
		}
	}
}

// The undo of a row must not include another client's change.
func TestSeriesIsSplitByOtherChange(t *testing.T) {
	s := newState(t, "0 al z=", false)
	applySeries(t, s, 2, 0, 7, "a/1= b/1=")
	apply(t, s, kv.Command{Op: kv.OpPut, Key: "other", By: principal(t, s, "bo")})
	applySeries(t, s, 2, 0, 7, "c/1= d/1=")
	want := "5-6 al +2 -0 *; 4 bo +1 -0 other; 2-3 al +2 -0 *; 1 al +1 -0 z"
	if got := actionsText(t, newLog(s), s.Revision(), 100); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// Members of feature level 1 must be able to decode the command, and must record the same history.
func TestSeriesNeedsLevel2(t *testing.T) {
	c := kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{}}
	before := kv.AppendCommand(nil, &c)
	c.Series = 7
	if got := kv.AppendCommand(nil, c.AtLevel(1)); string(got) != string(before) || c.AtLevel(2).Level() != 2 {
		t.Errorf("level 1 logs %x, want %x; the revised command has level %d, want 2", got, before, c.AtLevel(2).Level())
	}
}
