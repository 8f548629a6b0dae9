package kv

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/effort"
)

// Every member applies every command, and applies it again after a crash. So a command that needs too much memory stops
// the whole cluster for good. Each operation must be listed in limitedBySize, or have a case in TestFullStoreMemory.

// limitedBySize has the operations whose memory depends only on the command and on constants, not on the number of keys.
var limitedBySize = []Op{
	OpPut, OpDelete, OpGrant, OpKeepAlive, OpChecksum, OpCompact, OpCredentialsChanged,
	OpDeleteToken, OpRestoreRevocations, OpAuth, // MaxTokens limits these
}

const fullStoreLease = 7

func smallKey(i int) string { return fmt.Sprintf("k/%07d", i) }

// smallKeys returns a store with the limits of a real member, and with keys that have no value.
func smallKeys(s *State, keys int, lease int64) *State {
	limits := history.Limits{Total: 1 << 40, Block: 16 << 20, Recent: 2 << 20}
	applyUnchecked(s, Command{Op: OpLimitHistory, Limits: &limits}, Command{Op: OpGrant, Lease: fullStoreLease, TTL: time.Second})
	for first := 0; first < keys; first += 10_000 {
		txn := &Txn{CountsOnly: true}
		for i := first; i < min(first+10_000, keys); i++ {
			txn.Then = append(txn.Then, TxnOp{Op: OpPut, Key: smallKey(i), Lease: lease})
		}
		applyUnchecked(s, Command{Op: OpTxn, Txn: txn})
	}
	return s
}

// peakGrowth returns by how many bytes the live heap grows while f runs. Each growth by a tenth causes a collection.
func peakGrowth(f func()) int64 {
	live := func() int64 {
		sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		metrics.Read(sample)
		return int64(sample[0].Value.Uint64())
	}
	defer debug.SetGCPercent(debug.SetGCPercent(10))
	runtime.GC()
	before := live()
	peak := before
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	for running := true; running; {
		select {
		case <-done:
			running = false
		case <-time.After(time.Millisecond):
		}
		peak = max(peak, live())
	}
	return peak - before
}

func TestFullStoreMemory(t *testing.T) {
	effort.Sequential(t)
	keys := effort.Pick(150_000, 1_000_000)
	deleteAll := Command{Op: OpDeleteRange}
	withQuota := &Token{Name: "app", Rights: AllRights, Limits: Limits{Keys: int64(keys)}}
	readAndDelete := []TxnOp{{Op: OpGet, Limit: 1}, {Op: OpDeleteRange}, {Op: OpPut, Key: "new"}}
	var pieces []TxnOp // in descending order, and each smaller than the list of recent events
	for i := keys; i > 0; i -= 10_000 {
		pieces = append(pieces, TxnOp{Op: OpDeleteRange, Span: between(smallKey(i-10_000), smallKey(i))})
	}

	cases := []struct {
		name    string
		leased  bool
		before  []Command
		command Command
		byToken bool
		empties bool
	}{
		{name: "delete", command: deleteAll, empties: true},
		{name: "many deletes", command: Command{Op: OpTxn, Txn: &Txn{Then: pieces}}, empties: true},
		{
			name:    "transaction at a quota",
			before:  []Command{{Op: OpCreateToken, Token: withQuota}},
			command: Command{Op: OpTxn, Txn: &Txn{Then: readAndDelete}},
			byToken: true,
			empties: true,
		},
		{
			name:    "deploy after a delete",
			before:  []Command{deleteAll},
			command: Command{Op: OpPlannedTxn, Txn: &Txn{}, Assumption: &Assumption{Span: record.Prefix("x/"), Since: 1}},
		},
		{name: "repeated restore", command: Command{Op: OpBeginRestore, Restore: 1}, empties: true},
		{name: "end of a restore", command: Command{Op: OpFinishRestore}},
		{name: "skip revisions", command: Command{Op: OpBumpRevision, Revision: 1 << 40}},
		{name: "limit the history", command: limitHistory(0, 0)},
		{name: "drop the history", command: dropThrough(10)},
		{name: "erase the history", command: Command{Op: OpEraseHistory}},
		{name: "create a quota", command: Command{Op: OpCreateToken, Token: withQuota}},
		{name: "restore a quota", command: Command{Op: OpRestoreTokens, Saved: []SavedToken{{Token: *withQuota}}}},
		{
			name:    "change a quota's prefix",
			before:  []Command{{Op: OpCreateToken, Token: &Token{Name: "admin", Rights: AllRights}}, {Op: OpCreateToken, Token: withQuota}},
			command: setRights("app", writes("k/")),
		},
		{name: "revoke", leased: true, command: Command{Op: OpRevoke, Lease: fullStoreLease}, empties: true},
		{
			name:    "expire",
			leased:  true,
			before:  []Command{{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: 1, Seen: 1 << 40}}},
			command: Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: 1 << 30, Seen: 1 << 40}},
			empties: true,
		},
	}

	covered := slices.Clone(limitedBySize)
	var full *State
	for i, c := range cases {
		covered = append(covered, c.command.Op)
		if i == 0 || c.leased != cases[i-1].leased {
			full = smallKeys(NewClosedState(), keys, map[bool]int64{true: fullStoreLease}[c.leased])
		}
		s := full.Clone() // as during a snapshot, the old tree stays in memory
		applyUnchecked(s, c.before...)
		applyUnchecked(s, put("x", strings.Repeat("v", 3<<20)), del("x")) // builds the archive's index, which a clone lacks
		if c.byToken {
			app, _ := s.Token("app")
			c.command.By = app.Principal
		}
		if c.command.Op == OpFinishRestore {
			s.restore.current = 1
			c.command.Restore = 1
		}

		var result Result
		growth := peakGrowth(func() { result = applyUnchecked(s, c.command)[0] })
		if result.Refused != NotRefused || (c.empties && s.Len() > 1) {
			t.Errorf("%s: refusal %v, %d keys remain", c.name, result.Refused, s.Len())
		}
		// The fixed part is for the recent events, and for garbage that the last collection has counted.
		most := 12<<20 + 45*int64(keys)
		t.Logf("%s: %d bytes per key", c.name, growth/int64(keys))
		if growth > most {
			t.Errorf("%s needs %d bytes with %d keys, want at most %d", c.name, growth, keys, most)
		}
	}
	runtime.KeepAlive(full)

	for op := range Op(len(operations)) {
		if op.known() && !slices.Contains(covered, op) {
			t.Errorf("%q is neither in limitedBySize nor measured", operations[op].name)
		}
	}
}

// Members compare their checksums, so large deletes must have the results that they have in every release.
func TestLargeDeletesKeepTheirChecksums(t *testing.T) {
	effort.Sequential(t)
	deleteKeys := func(from, to int) TxnOp { return TxnOp{Op: OpDeleteRange, Span: between(smallKey(from), smallKey(to))} }
	putKey := func(i int) TxnOp { return TxnOp{Op: OpPut, Key: smallKey(i), Value: []byte("again")} }
	txn := func(ops ...TxnOp) Command { return Command{Op: OpTxn, Txn: &Txn{Then: ops}} }

	s := smallKeys(NewClusterState(), 360_000, 0)
	var got []uint64
	for _, c := range []Command{
		txn(deleteKeys(0, 5_000)), // stays in the list of recent events
		txn(deleteKeys(20_000, 30_000), deleteKeys(5_000, 50_000), putKey(25_000), putKey(7_000), putKey(3)),
		txn(putKey(999_999), deleteKeys(0, 330_000)), // more than maxKeys in one block
		txn(putKey(300_000)),
		{Op: OpDeleteRange},
	} {
		applyUnchecked(s, c)
		got = append(got, s.Hash())
	}
	want := []uint64{0xbb10d2403d4f652d, 0x71dda482725b2628, 0x4fdde782757c0b09, 0xb750ac214221b7d6, 0x705aa3466ef6fe21}
	if !slices.Equal(got, want) {
		t.Errorf("got checksums %#v, want %#v", got, want)
	}
	if effort.Long {
		check(t, s)
	}
}
