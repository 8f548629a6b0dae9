package kv

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"hash/crc32"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// A golden file was written by the version in its name. It is created once and never changes,
// because the format must remain readable as long as there is data in it.
var writeGolden = flag.Bool("write-golden", false, "write the golden files that are missing")

// golden compares data with a golden file, and returns the content of the file.
func golden(t testing.TB, name string, data []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", name)
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) && *writeGolden {
		for line := range slices.Chunk(data, 32) {
			text = append(hex.AppendEncode(text, line), '\n')
		}
		err = os.WriteFile(path, text, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
	want, err := hex.DecodeString(strings.ReplaceAll(string(text), "\n", ""))
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(data, want) {
		t.Errorf("%s: the encoding has changed. If necessary, give it a new version.\n got %x\nwant %x", name, data, want)
	}
	return want
}

// goldenBatch has simple puts and deletes, unusual keys and values, and numbers of several bytes.
func goldenBatch() Batch {
	return Batch{Member: 0x8e9e05148064967c, Incarnation: 3, Seq: 300, Commands: []Command{
		{Op: OpPut, Key: "sky", Value: []byte("blue")},
		{Op: OpPut, Key: "\x00/\xff\xfe", Value: []byte("\x00/\xff\xfe")},
		{Op: OpDelete, Key: "sky"},
		{Op: OpPut, Key: "empty", Value: []byte{}},
		{Op: OpPut, Key: strings.Repeat("k", 200), Value: bytes.Repeat([]byte("v"), 130)},
	}}
}

// goldenOps has every op and every field, each with and without a value.
func goldenOps() Batch {
	once := func(key string, b byte) *IdempotencyKey {
		o := &IdempotencyKey{Key: key}
		for i := range o.Fingerprint {
			o.Fingerprint[i] = b + byte(i)
		}
		return o
	}
	const wall = 1_790_000_000_123
	return Batch{Member: 1, Incarnation: 1, Seq: 1, Commands: []Command{
		{Op: OpPut, Key: "a", Value: []byte("1"), TTL: 90 * time.Second, Wall: wall},
		{Op: OpPut, Key: "a", Value: []byte("2"), If: Precondition{Kind: CheckExists}},
		{
			Op: OpPut, Key: "b", Value: []byte{}, Lease: 300, Wall: wall,
			If: Precondition{Kind: CheckAbsent}, IdempotencyKey: once("request 1", 0xf8),
		},
		{Op: OpPut, Key: "b", Value: []byte("3"), If: Precondition{Kind: CheckAnyOf, Revisions: []int64{17, 0, 1<<63 - 1}}},
		{Op: OpDelete, Key: "a", If: Precondition{Kind: CheckNoneOf, Revisions: []int64{18}}, IdempotencyKey: once("\x00\xff", 0)},
		{Op: OpDelete, Key: "a", IdempotencyKey: once(strings.Repeat("o", MaxIdempotencyKey), 1)},
		{Op: OpDeleteRange},
		{Op: OpDeleteRange, Span: record.Prefix("b/"), IdempotencyKey: once("range", 2)},
		{Op: OpTxn, Txn: &Txn{}},
		{Op: OpTxn, Wall: wall, IdempotencyKey: once("txn", 3), Txn: &Txn{
			If: []Compare{
				{Key: "a", Target: TargetModRevision, Op: Equal, Number: 300},
				{Key: "a", Target: TargetCreateRevision, Op: NotEqual},
				{Key: "a", Target: TargetVersion, Op: Less, Number: -1},
				{Key: "a", Target: TargetValue, Op: Greater, Value: []byte("v")},
				{Key: "a", Target: TargetExists, Op: Equal, Number: 1},
				{Span: record.Prefix("a"), Target: TargetLease, Op: Equal, Number: 7},
			},
			Then: []TxnOp{
				{Op: OpGet, Span: record.SingleKey("a"), Limit: 1},
				{Op: OpDeleteRange, Span: between("a", "c")},
				{Op: OpPut, Key: "a", Value: []byte("1"), TTL: time.Millisecond},
				{Op: OpPut, Key: "b", Value: []byte("2"), Lease: 7, CreateOnly: true},
				{Op: OpPut, Key: "c", Value: []byte{}, KeepLease: true},
				{Op: OpPut, Key: "e", Value: []byte{}, KeepValue: true},
				{Op: OpPut, Key: "d", Value: []byte{}, TTL: time.Minute, KeepLease: true},
				{Op: OpGet, KeysOnly: true},
			},
			Else: []TxnOp{{Op: OpGet, Span: record.Prefix("\xff"), Limit: 1000, KeysOnly: true}, {Op: OpTxn, Txn: &Txn{
				If:   []Compare{{Target: TargetVersion, Op: Greater}},
				Then: []TxnOp{{Op: OpTxn, Txn: &Txn{}}},
				Else: []TxnOp{{Op: OpDeleteRange}},
			}}},
		}},
		{Op: OpTxn, Txn: &Txn{SeparateRevisions: true, CountsOnly: true, Then: []TxnOp{
			{Op: OpPut, Key: "a", Value: []byte("1")}, {Op: OpPut, Key: "a", Value: []byte("2"), CreateOnly: true},
		}}},
		{Op: OpTxn, Txn: &Txn{CountsOnly: true, Else: []TxnOp{{Op: OpDeleteRange}}}},
		{Op: OpGrant, TTL: time.Millisecond},
		{Op: OpGrant, TTL: leapYear, Lease: 1<<63 - 1, Wall: wall, IdempotencyKey: once("grant", 4)},
		{Op: OpKeepAlive, Lease: 1},
		{Op: OpKeepAlive, Lease: 1<<63 - 1, TTL: time.Minute, Wall: wall, IdempotencyKey: once("keep", 5)},
		{Op: OpRevoke, Lease: 300, Wall: wall, IdempotencyKey: once("revoke", 6)},
		{Op: OpRevoke, Lease: 1},
		{Op: OpAdvanceClock},
		{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: 300, Wall: wall, Seen: 1<<64 - 1, Term: 1<<64 - 1}},
		{Op: OpPut, Key: "a", Value: []byte{}, By: "app"},
		{Op: OpCreateToken, By: "root-2@7", Token: &Token{
			Name: "app", Hash: [32]byte{31: 0xff}, TTL: time.Hour, Limits: Limits{Bytes: 300, Keys: 3},
			Rights: Rights{Grants: []Grant{{Prefix: "a/", Write: true}, {Prefix: ""}}, Cluster: true, Tokens: true},
		}},
		{Op: OpDeleteToken, Key: "app"},
		{Op: OpCompact, Revision: 300},
	}}
}

func ptr(c Command) *Command { return &c }

func encode(b Batch) []byte {
	var commands [][]byte
	for _, c := range b.Commands {
		commands = append(commands, AppendCommand(nil, &c))
	}
	return AppendBatch(nil, b.Member, b.Incarnation, b.Seq, commands...)
}

func TestGoldenBatch(t *testing.T) {
	for name, want := range map[string]Batch{
		"batch-v1.hex": goldenBatch(), "batch-v1-ops.hex": goldenOps(),
		"batch-v1-raise.hex": {Commands: []Command{{Op: OpBumpRevision, Revision: 1 << 60, Lease: 1 << 53}}},
		"batch-v1-history.hex": {Commands: []Command{
			limitHistory(1<<60, history.MaxRecentBytes), dropThrough(300), {Op: OpEraseHistory},
		}},
		"batch-v1-update.hex": {Commands: []Command{
			{Op: OpUpdateToken, Key: "app", Update: &Update{
				Hash: [32]byte{31: 7}, Overlap: time.Hour, MaxBytes: new(int64(1 << 40)), MaxKeys: new(int64(0)),
				Rights: &Rights{Grants: []Grant{{Prefix: "a/", Write: true}, {Prefix: "b/"}}, Tokens: true},
			}},
			{Op: OpUpdateToken, Key: "app", Update: &Update{}},
		}},
		"batch-v1-restore.hex": {Commands: []Command{{Op: OpRestoreTokens, If: Precondition{Kind: CheckAbsent}, Saved: []SavedToken{
			{Token{Name: "a", Hash: [32]byte{1}, TTL: time.Hour, Previous: [32]byte{2}, PreviousUntil: 3, Limits: Limits{4, 5}},
				6, false},
			{Token: Token{Name: "u", User: true, Roles: []string{"r"}, Salt: "s", Bcrypt: "b"}, Disabled: true},
			{Token: NewRole("r", []Grant{{"a", true, "c", true}})},
		}}}},
		"batch-v1-auth.hex": {Commands: []Command{
			{Op: OpAuth, Auth: &AuthChange{GrantPermission, "u", "r", Grant{"a", true, "c", false}, "s", [32]byte{1}, "b", true}},
		}},
		"batch-v1-renew.hex": {Commands: []Command{
			{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: 300, Wall: 1, Seen: 2, Term: 3, Renewed: []int64{7, 300, 1<<63 - 1}}},
			{Op: OpCredentialsChanged, Credentials: CheckedCredentials{Secret: 1<<64 - 1, Version: 300}},
		}},
		"batch-v1-checksum.hex": {Commands: []Command{
			{Op: OpChecksum, Checksum: &Checksum{Member: 3, Checkpoint: true, Index: 300, Sum: 1<<64 - 1}},
		}},
	} {
		data := golden(t, name, encode(want))
		var got Batch
		if err := DecodeBatch(data, &got); err != nil {
			t.Fatal(name, err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v\nwant %+v", name, got, want)
		}
	}
}

func TestBatchRoundTrip(t *testing.T) {
	for name, want := range map[string]Batch{
		"nothing":     {},
		"no commands": {Member: 1, Incarnation: 2, Seq: 3},
		"extremes": {Member: 1<<64 - 1, Incarnation: 1<<64 - 1, Seq: 1<<64 - 1, Commands: []Command{
			{Op: OpPut, Key: strings.Repeat("\x00", record.MaxKeySize), Value: make([]byte, 1<<20)},
			{Op: OpDelete, Key: strings.Repeat("\xff", record.MaxKeySize)},
		}},
		"golden":      goldenBatch(),
		"golden, ops": goldenOps(),
		"large ops": {Commands: []Command{
			{Op: OpDeleteRange, Span: between(strings.Repeat("s", record.MaxKeySize+1), strings.Repeat("t", record.MaxKeySize+1))},
			txn(Txn{SeparateRevisions: true, Then: slices.Repeat([]TxnOp{opPut("k", "v")}, 50_000)}),
			{Op: OpPut, Key: "k", Value: []byte{}, If: Precondition{Kind: CheckNoneOf, Revisions: make([]int64, MaxRevisions)}},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var got Batch
			if err := DecodeBatch(encode(want), &got); err != nil {
				t.Fatal(err)
			}
			identical := got.Member == want.Member && got.Incarnation == want.Incarnation && got.Seq == want.Seq
			if !identical || len(got.Commands) != len(want.Commands) {
				t.Fatalf("got %d/%d/%d, %d commands", got.Member, got.Incarnation, got.Seq, len(got.Commands))
			}
			for i, c := range want.Commands {
				if !reflect.DeepEqual(got.Commands[i], c) {
					t.Errorf("command %d differs", i)
				}
			}
		})
	}
}

func TestAppendBatchAppends(t *testing.T) {
	one := AppendBatch([]byte("front"), 1, 2, 3, AppendCommand(nil, ptr(put("a", "1"))))
	want := AppendBatch(nil, 1, 2, 3, AppendCommand(nil, ptr(put("a", "1"))))
	if string(one[:5]) != "front" || !bytes.Equal(one[5:], want) {
		t.Errorf("got %x", one)
	}
}

func TestDecodeBatchReusesMemory(t *testing.T) {
	var b Batch
	if err := DecodeBatch(encode(goldenOps()), &b); err != nil {
		t.Fatal(err)
	}
	array := &b.Commands[0]
	if err := DecodeBatch(encode(Batch{Commands: []Command{put("a", "1")}}), &b); err != nil {
		t.Fatal(err)
	}
	if len(b.Commands) != 1 {
		t.Errorf("the second batch has %d commands, want 1", len(b.Commands))
	} else if &b.Commands[0] != array {
		t.Error("the second batch has a new array of commands, want the first batch's array")
	}
	if b.Member != 0 || b.Seq != 0 {
		t.Errorf("the second batch has member %d and sequence number %d, want 0 for both", b.Member, b.Seq)
	}
	for i, c := range b.Commands[1:cap(b.Commands)] {
		if !reflect.DeepEqual(c, Command{}) {
			t.Errorf("command %d still references the previous log entry", i+1)
		}
	}
	// The caller may have shortened the slice.
	if err := DecodeBatch(encode(goldenOps()), &b); err != nil {
		t.Fatal(err)
	}
	b.Commands = b.Commands[:0]
	if err := DecodeBatch(encode(goldenBatch()), &b); err != nil || !reflect.DeepEqual(b, goldenBatch()) {
		t.Errorf("decoding into a shortened slice returned %+v and error %v, want %+v", b, err, goldenBatch())
	}
	data := encode(goldenBatch())
	if allocs := testing.AllocsPerRun(10, func() { DecodeBatch(data, &b) }); allocs > 5 {
		t.Errorf("decoding 5 keys again takes %v allocations, want at most 5", allocs)
	}
	if err := DecodeBatch(data[:len(data)-1], &b); err == nil || len(b.Commands) != 0 {
		t.Errorf("a truncated batch has %d commands and error %v, want an error and no commands", len(b.Commands), err)
	}
}

func isFormatError(err error) bool {
	return errors.Is(err, codec.ErrCorrupt) || errors.Is(err, codec.ErrUnknownVersion)
}

func TestBatchDamage(t *testing.T) {
	checkBatchDamage(t, encode(goldenBatch()))
	checkBatchDamage(t, encode(goldenOps()))
}

func checkBatchDamage(t *testing.T, data []byte) {
	t.Helper()
	var b Batch
	for i := range data {
		if err := DecodeBatch(data[:i], &b); !isFormatError(err) {
			t.Errorf("truncated to %d bytes: %v", i, err)
		}
		for bit := range 8 {
			data[i] ^= 1 << bit
			if err := DecodeBatch(data, &b); !isFormatError(err) {
				t.Errorf("byte %d, bit %d: %v", i, bit, err)
			}
			data[i] ^= 1 << bit
		}
	}
	if err := DecodeBatch(append(data, 0), &b); !isFormatError(err) {
		t.Errorf("with an extra byte: %v", err)
	}
}

// sealed returns a log entry with a valid checksum and any content.
func sealed(content ...byte) []byte {
	data := append([]byte{batchVersion, 0, 0, 0, 0}, content...)
	binary.LittleEndian.PutUint32(data[1:], crc32.Checksum(content, castagnoli))
	return data
}

// These entries are invalid despite a valid checksum. The first four bytes are node, incarnation,
// seq and the number of commands.
func TestDecodeBatchErrors(t *testing.T) {
	long := strings.Repeat("k", record.MaxKeySize+1)
	tests := []struct {
		name string
		data []byte
		want error
	}{
		{"empty", nil, codec.ErrCorrupt},
		{"truncated header", []byte{1, 0, 0}, codec.ErrCorrupt},
		{"version 0", []byte{0, 0, 0, 0, 0, 0, 0, 0, 0}, codec.ErrUnknownVersion},
		{"version 2", []byte{2, 0, 0, 0, 0, 0, 0, 0, 0}, codec.ErrUnknownVersion},
		{"no batch", sealed(), codec.ErrCorrupt},
		{"no number of commands", sealed(0, 0, 0), codec.ErrCorrupt},
		{"a missing command", sealed(0, 0, 0, 2, 7, 1, 0, 0, 0, 0, 0), codec.ErrCorrupt},
		{"an extra command", sealed(0, 0, 0, 1, 7, 1, 0, 0, 0, 0, 0, 7, 1, 0, 0, 0, 0, 0), codec.ErrCorrupt},
		{"trailing byte", sealed(0, 0, 0, 1, 7, 1, 0, 0, 0, 0, 0, 0), codec.ErrCorrupt},
		{"huge number of commands", sealed(0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x7f), codec.ErrCorrupt},
		{"number of 65 bits", sealed(0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0), codec.ErrCorrupt},
		{"number with extra bytes", sealed(0x81, 0, 0, 1, 0), codec.ErrCorrupt},
		{"truncated number", sealed(0, 0, 0, 0x80), codec.ErrCorrupt},
		{"invalid boolean", sealed(0, 0, 0, 1, 7, 1, 0, 0, 0, 0, 2), codec.ErrCorrupt},
		{"node without seq", sealed(1, 1, 0, 0), codec.ErrCorrupt},
		{"op 0", sealed(0, 0, 0, 1, 0, 1, 0, 0), codec.ErrUnknownVersion},
		{"op 9, which is for transactions", sealed(0, 0, 0, 1, 9, 0, 0, 0), codec.ErrUnknownVersion},
		{"op 99", sealed(0, 0, 0, 1, 99, 1, 0, 0), codec.ErrUnknownVersion},
		{"endlessly nested transactions", sealed(
			append([]byte{0, 0, 0, 1}, bytes.Repeat([]byte{4, 0, 0, 0, 1}, 1000)...)...,
		), codec.ErrCorrupt},
		{"a delete in a transaction", sealed(0, 0, 0, 1, 4, 1, 0, 0, 0, 1, 2, 1, 'a', 0, 0, 0), codec.ErrUnknownVersion},
		{"key longer than the rest", sealed(0, 0, 0, 1, 2, 9, 'a', 0, 0, 0), codec.ErrCorrupt},
		{"key too long", encode(Batch{Commands: []Command{del(long)}}), codec.ErrCorrupt},
		{"a TTL that overflows", sealed(0, 0, 0, 1, 5, 0xe8, 0x87, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 4, 0, 0), codec.ErrCorrupt},
		{"a missing checksum", sealed(0, 0, 0, 1, 10, 0), codec.ErrCorrupt},
		{"a checksum with another command", encode(Batch{
			Commands: []Command{del("a"), {Op: OpChecksum, Checksum: &Checksum{Member: 1, Index: 1}}},
		}), codec.ErrCorrupt},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			b := goldenBatch()
			if err := DecodeBatch(tt.data, &b); !errors.Is(err, tt.want) {
				t.Errorf("got %v", err)
			} else {
				t.Log(err)
			}
			if len(b.Commands) != 0 {
				t.Error("the batch still has commands after an error")
			}
		})
	}
}

// allocated returns how many bytes f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func FuzzDecodeBatch(f *testing.F) {
	f.Add(encode(goldenBatch()))
	f.Add(encode(Batch{Member: 1, Incarnation: 1, Seq: 1}))
	f.Add(sealed(0, 0, 0, 2, 7, 1, 0, 0, 5, 1, 0, 0))
	f.Add(sealed(0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x7f))
	f.Add(encode(goldenOps()))
	f.Add(encode(goldenRestore()))
	for _, c := range goldenOps().Commands {
		f.Add(encode(Batch{Commands: []Command{c}}))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		checkDecodeBatch(t, data)
		if len(data) >= batchHeadSize {
			checkDecodeBatch(t, sealed(data[batchHeadSize:]...)) // past the checksum
		}
	})
}

// checkDecodeBatch checks that data is either refused, or the only encoding of the decoded batch.
func checkDecodeBatch(t *testing.T, data []byte) {
	var b Batch
	var err error
	// A Command in memory is 55 times as large as its shortest encoding, and a list grows in steps.
	if n := allocated(func() { err = DecodeBatch(data, &b) }); n > uint64(240*len(data))+64<<10 {
		t.Errorf("%d bytes allocated for %d", n, len(data))
	}
	if err != nil {
		if !isFormatError(err) {
			t.Errorf("unexpected kind of error: %v", err)
		}
		return
	}
	if again := encode(b); !bytes.Equal(again, data) {
		t.Errorf("two encodings of the same batch\n%x\n%x", data, again)
	}
	if _, ok := b.Checksum(); !ok {
		s := NewState()
		s.Apply(1, &b, nil)
		check(t, s)
	}
}

// drawAnyCommand draws a valid command of any kind, with few different keys and leases.
func drawAnyCommand(t *rapid.T) Command {
	c := Command{Op: Op(rapid.IntRange(1, 8).Draw(t, "op"))}
	if c.Op == OpAdvanceClock {
		c.Advance = ClockAdvance{
			Clock: rapid.Int64Range(0, 1<<20).Draw(t, "clock"), Wall: rapid.Int64Range(0, 1<<41).Draw(t, "wall"),
			Seen: rapid.Uint64Range(0, 200).Draw(t, "seen"), Term: rapid.Uint64().Draw(t, "term"),
		}
		return c
	}
	if rapid.IntRange(0, 3).Draw(t, "once") == 0 {
		c.IdempotencyKey = &IdempotencyKey{Key: rapid.StringMatching("[a-m]").Draw(t, "once key")}
		c.IdempotencyKey.Fingerprint[rapid.IntRange(0, 15).Draw(t, "at")] = rapid.SampledFrom([]byte{0, 0, 0, 1}).Draw(t, "fingerprint")
	}
	switch c.Op {
	case OpPut:
		o := drawTxnPut(t)
		c.Key, c.Value, c.TTL, c.Lease, c.If = o.Key, o.Value, o.TTL, o.Lease, drawPrecondition(t)
	case OpDelete:
		c.Key, c.If = drawKey(t), drawPrecondition(t)
	case OpDeleteRange:
		c.Span = drawSpan(t)
	case OpTxn:
		c.Txn = drawTxn(t)
	case OpGrant:
		c.TTL = drawTTL(t)
	case OpKeepAlive:
		c.Lease = drawLease(t)
		if rapid.Bool().Draw(t, "another TTL") {
			c.TTL = drawTTL(t)
		}
	case OpRevoke:
		c.Lease = drawLease(t)
	}
	if c.Op != OpDelete && c.Op != OpDeleteRange {
		c.Wall = rapid.Int64Range(0, 1<<41).Draw(t, "wall")
	}
	return c
}

func drawLease(t *rapid.T) int64 {
	return rapid.OneOf(rapid.Int64Range(1, 5), rapid.SampledFrom(unusualLeases)).Draw(t, "lease")
}

func drawTTL(t *rapid.T) time.Duration {
	return time.Duration(rapid.Int64Range(1, 1<<18).Draw(t, "TTL")) * time.Millisecond
}

func drawSpan(t *rapid.T) record.Span {
	switch rapid.IntRange(0, 3).Draw(t, "span") {
	case 0:
		return record.SingleKey(drawKey(t))
	case 1:
		return record.Prefix(rapid.SampledFrom([]string{"k", "k1", "a", "/\xff"}).Draw(t, "prefix"))
	case 2:
		return record.Span{}
	}
	return between(drawKey(t), drawKey(t))
}

func drawPrecondition(t *rapid.T) Precondition {
	p := Precondition{Kind: Check(rapid.SampledFrom([]int{0, 0, 0, 1, 2, 3, 4}).Draw(t, "kind"))}
	if p.Kind == CheckAnyOf || p.Kind == CheckNoneOf {
		p.Revisions = rapid.SliceOfN(rapid.Int64Range(0, 300), 1, MaxRevisions).Draw(t, "revisions")
	}
	return p
}

func drawTxnPut(t *rapid.T) TxnOp {
	o := TxnOp{Op: OpPut, Key: drawKey(t), Value: rapid.SliceOfN(rapid.Byte(), 0, 20).Draw(t, "value")}
	switch rapid.IntRange(0, 4).Draw(t, "lease or TTL") {
	case 0:
		o.TTL = drawTTL(t)
	case 1:
		o.Lease = drawLease(t)
	}
	return o
}

func drawTxn(t *rapid.T) *Txn {
	x := &Txn{SeparateRevisions: rapid.Bool().Draw(t, "each"), CountsOnly: rapid.Bool().Draw(t, "brief")}
	if !x.SeparateRevisions {
		for range rapid.IntRange(0, 2).Draw(t, "comparisons") {
			c := drawCompare(t)
			switch c.Target {
			case TargetValue:
				c.Value = rapid.SliceOfN(rapid.Byte(), 0, 3).Draw(t, "value")
			case TargetExists:
				c.Op, c.Number = CompareOp(1+c.Op%2), rapid.Int64Range(0, 1).Draw(t, "exists")
			default:
				c.Number = rapid.Int64Range(-1, 100).Draw(t, "number")
			}
			x.If = append(x.If, c)
		}
		x.Else = drawBranch(t, false)
	}
	x.Then = drawBranch(t, x.SeparateRevisions)
	return x
}

// drawBranch draws operations that can be combined.
func drawBranch(t *rapid.T, each bool) (branch []TxnOp) {
	for range rapid.IntRange(0, 6).Draw(t, "operations") {
		o := TxnOp{Op: rapid.SampledFrom([]Op{OpPut, OpPut, OpDeleteRange, OpGet}).Draw(t, "op")}
		switch o.Op {
		case OpPut:
			o = drawTxnPut(t)
			o.CreateOnly = rapid.Bool().Draw(t, "create only")
		case OpDeleteRange:
			o.Span = drawSpan(t)
		case OpGet:
			o.Span, o.Limit, o.KeysOnly = drawSpan(t), rapid.IntRange(0, 3).Draw(t, "limit"), rapid.Bool().Draw(t, "keys only")
		}
		x := Txn{SeparateRevisions: each, Then: append(slices.Clone(branch), o)}
		if x.validate() == nil {
			branch = x.Then
		}
	}
	return branch
}

func TestAnyBatchRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := Batch{
			Member: rapid.Uint64().Draw(t, "node"), Incarnation: rapid.Uint64().Draw(t, "incarnation"),
			Seq: rapid.Uint64Range(1, 1<<64-1).Draw(t, "seq"),
		}
		for range rapid.IntRange(0, 8).Draw(t, "commands") {
			want.Commands = append(want.Commands, drawAnyCommand(t))
		}
		var got Batch
		data := encode(want)
		if err := DecodeBatch(data, &got); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v\nwant %+v", got, want)
		}
	})
}

// The log must not contain fields that an op does not use.
func TestAppendCommandOmitsUnusedFields(t *testing.T) {
	full := Command{
		Key: "k", Value: []byte("v"), If: Precondition{Kind: CheckExists}, TTL: time.Second, Lease: 7, Wall: 8,
		Span: record.Prefix("p"), Txn: &Txn{Then: []TxnOp{{
			Op: OpDeleteRange, Key: "k", Value: []byte("v"), TTL: time.Second, Lease: 7,
			CreateOnly: true, Limit: 3, KeysOnly: true,
		}}}, Advance: ClockAdvance{1, 2, 3, 4, []int64{5}},
	}
	for op, want := range map[Op]Command{
		OpDelete:       {Op: OpDelete, Key: "k", If: full.If, Wall: 8},
		OpDeleteRange:  {Op: OpDeleteRange, Span: full.Span, Wall: 8},
		OpTxn:          {Op: OpTxn, Wall: 8, Txn: &Txn{Then: []TxnOp{{Op: OpDeleteRange}}}},
		OpGrant:        {Op: OpGrant, TTL: full.TTL, Lease: 7, Wall: 8},
		OpKeepAlive:    {Op: OpKeepAlive, TTL: full.TTL, Lease: 7, Wall: 8},
		OpRevoke:       {Op: OpRevoke, Lease: 7, Wall: 8},
		OpAdvanceClock: {Op: OpAdvanceClock, Advance: full.Advance},
	} {
		full.Op = op
		var got Batch
		if err := DecodeBatch(encode(Batch{Commands: []Command{full}}), &got); err != nil {
			t.Errorf("op %d: %v", op, err)
		} else if !reflect.DeepEqual(got.Commands[0], want) {
			t.Errorf("op %d: got %+v\nwant %+v", op, got.Commands[0], want)
		}
	}
}

// goldenResults has every part of a stored result, each with and without a value.
func goldenResults() []Result {
	entry := record.Entry{
		Key: "\x00\xff", CreateRevision: 300, ModRevision: 1<<63 - 1, Version: 2, Lease: 7, Expires: 1_790_000_000_123,
	}
	plain := record.Entry{Key: "k", CreateRevision: 1, ModRevision: 1, Version: 1}
	read, empty := entry, plain
	read.Value, empty.Value = []byte("value"), []byte{}
	return []Result{
		{},
		{Revision: 1<<63 - 1, Entry: entry, Existed: true},
		{Revision: 1, Entry: plain},
		{Revision: 5, Refused: RefusedCondition, Entry: plain, Existed: true},
		{Revision: 5, Refused: RefusedTooManyResults},
		{Revision: 6, Deleted: 300},
		{Revision: 6, Lease: &Lease{ID: 1, TTL: time.Millisecond}},
		{Revision: 6, Lease: &Lease{ID: 300, TTL: leapYear, Deadline: 1 << 40, Expires: 1 << 41, Keys: 200}},
		{Revision: 7, Txn: &TxnResult{}},
		{Revision: 7, Txn: &TxnResult{Succeeded: true, Put: 1, Deleted: 300, Skipped: 3}},
		{Revision: 8, Txn: &TxnResult{Skipped: 1}},
		{Revision: 9, Txn: &TxnResult{Succeeded: true, Put: 1, Ops: []OpResult{
			{Op: OpPut, Entry: entry, Existed: true},
			{Op: OpPut, Entry: plain},
			{Op: OpPut, Existed: true, Skipped: true},
			{Op: OpDeleteRange},
			{Op: OpDeleteRange, Deleted: 300},
			{Op: OpGet},
			{Op: OpGet, Items: []record.Entry{read, empty}, Count: 300},
			{Op: OpTxn}, {Op: OpTxn, Existed: true},
		}}},
	}
}

func encodeResult(r *Result) []byte {
	var out codec.Coder
	r.code(&out)
	return out.Encoded()
}

func decodeResult(b []byte) (r Result, err error) {
	in := codec.Decoder(b)
	r.code(&in)
	return r, in.End()
}

func TestResultRoundTrip(t *testing.T) {
	for i, want := range goldenResults() {
		got, err := decodeResult(encodeResult(&want))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%d: %v\n got %+v\nwant %+v", i, err, got, want)
		}
	}
}

// Every accepted encoding must be the only one of its result, and must not be the beginning of
// another one.
func TestResultDamage(t *testing.T) {
	for i, r := range goldenResults() {
		b := encodeResult(&r)
		for j := range b {
			if _, err := decodeResult(b[:j]); !errors.Is(err, codec.ErrCorrupt) {
				t.Errorf("%d, truncated to %d bytes: %v", i, j, err)
			}
			for bit := range 8 {
				b[j] ^= 1 << bit
				checkDecodeResult(t, b)
				b[j] ^= 1 << bit
			}
		}
		if _, err := decodeResult(append(b, 0)); !errors.Is(err, codec.ErrCorrupt) {
			t.Errorf("%d, with an extra byte: %v", i, err)
		}
	}
}

func checkDecodeResult(t *testing.T, b []byte) {
	t.Helper()
	var r Result
	var err error
	if n := allocated(func() { r, err = decodeResult(b) }); n > uint64(120*len(b))+64<<10 {
		t.Errorf("%d bytes allocated for %d", n, len(b))
	}
	if err != nil {
		if !isFormatError(err) {
			t.Errorf("unexpected kind of error: %v", err)
		}
		return
	}
	if again := encodeResult(&r); !bytes.Equal(again, b) {
		t.Errorf("two encodings of the same result\n%x\n%x", b, again)
	}
}

func FuzzDecodeResult(f *testing.F) {
	for _, r := range goldenResults() {
		f.Add(encodeResult(&r))
	}
	f.Fuzz(checkDecodeResult)
}
