package quota

import (
	"bytes"
	"testing"
	"time"

	"pontoon/internal/testing/effort"

	"pontoon/internal/data/kv"
)

func TestRetention(t *testing.T) {
	effort.SkipIfShort(t)
	var p Retention
	s, start := kv.NewClusterState(), time.Now()
	apply := func(c *kv.Command) { s.Apply(s.Applied()+1, &kv.Batch{Commands: []kv.Command{*c}}, nil) }
	next := func(after time.Duration, maxData int64) kv.Command {
		if c := p.Next(start.Add(after), s, maxData); c != nil {
			apply(c)
			return *c
		}
		return kv.Command{}
	}
	for _, row := range []struct {
		maxData int64
		op      kv.Op
		bytes   int64
	}{
		{128 << 20, 0, 0}, // the limit of a new store
		{100 << 20, kv.OpHistory, 25 << 20},
		{1 << 20, kv.OpHistory, minBytes},
		{200 << 20, kv.OpHistory, kv.MaxHistory}, // too small for an archive
		{256 << 20, kv.OpLongHistory, 64 << 20},
		{0, kv.OpLongHistory, defaultBytes},
		{1 << 30, 0, 0},
	} {
		if c := next(0, row.maxData); c.Op != row.op || c.Bytes != row.bytes {
			t.Errorf("%+v: got op %d with %d bytes", row, c.Op, c.Bytes)
		}
	}

	for i := range 120 {
		apply(&kv.Command{Op: kv.OpPut, Key: "k", Value: bytes.Repeat([]byte{byte(i)}, 1<<20)})
	}
	for _, after := range []time.Duration{sampleEvery, keepFor, keepFor + sampleEvery - 1} {
		if c := next(after, 0); c.Op != 0 {
			t.Errorf("after %v: %+v", after, c)
		}
	}
	if c := next(keepFor+sampleEvery, 0); c.Op != kv.OpCompact || s.History().Compacted() != c.Revision-1 {
		t.Errorf("%+v, compacted %d", c, s.History().Compacted())
	}
}
