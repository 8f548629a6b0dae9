package undo

import (
	"errors"
	"fmt"
	"runtime"
	"testing"

	"pontoon/internal/data/kv"
	"pontoon/internal/testing/effort"
)

// allocatedBy returns how many bytes f allocates.
func allocatedBy(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

// The delete of a full store must be listed and undone with little memory for each key, and can be stopped halfway.
func TestHugeDelete(t *testing.T) {
	effort.Sequential(t)
	const keys = hugeRevision
	s := kv.NewState()
	txn := &kv.Txn{CountsOnly: true}
	for i := range keys {
		txn.Then = append(txn.Then, kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprintf("k/%07d", i)})
	}
	s.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpTxn, Txn: txn}, {Op: kv.OpDeleteRange}}}, nil)
	log := &Log{History: s.History(), Readable: func(string) bool { return true }, Stop: neverStop}

	allocated := allocatedBy(func() {
		rows, err := log.Actions(2, 1)
		if err != nil || len(rows) != 1 || rows[0].Deleted != keys {
			t.Errorf("got the rows %+v and the error %v, want one with %d deletes", rows, err, keys)
		}
	})
	if allocated > 40*keys {
		t.Errorf("listing allocates %d bytes per key, want at most 40", allocated/keys)
	}

	var source Source
	var err error
	allocated = allocatedBy(func() { _, source, err = log.Before(Range{2, 2}) })
	if err != nil || allocated > 70*keys {
		t.Fatalf("an undo allocates %d bytes per key, want at most 70; the error is %v", allocated/keys, err)
	}
	next := 0
	err = source(func(v *Version) error {
		if want := txn.Then[next].Key; v.Key != want || !v.Exists {
			return fmt.Errorf("got the version %+v, want that of %s", v, want)
		}
		next++
		return nil
	})
	if err != nil || next != keys {
		t.Errorf("the source has %d versions, want %d; the error is %v", next, keys, err)
	}

	callsLeft := 3 * keys / stopEvery // two passes select the changes, and one counts them
	log.Stop = func() error {
		callsLeft--
		if callsLeft < -10 {
			return errChanged
		}
		return nil
	}
	if _, _, err := log.Before(Range{2, 2}); !errors.Is(err, errChanged) {
		t.Errorf("an undo that is stopped while it collects versions returned %v, want that error", err)
	}
}
