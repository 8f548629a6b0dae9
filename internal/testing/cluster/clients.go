package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/linearizable"
)

// Store is a member as clients use it.
type Store interface {
	Propose(context.Context, *kv.Command) (kv.Result, error)
	Get(context.Context, string, frontend.ReadOptions) (record.Entry, int64, error)
}

// RunClient sends random requests to the members that pick returns, until stop is closed: reads, conditional writes and
// transactions. It records them in a history of the whole store. If retry is set, it repeats a write with an unknown
// outcome, with the same idempotency key, until the outcome is known.
func RunClient(h *linearizable.History, id int, retry bool, pick func() Store, stop <-chan struct{}) {
	random := rand.New(rand.NewPCG(uint64(id), 7))
	for i := 0; ; i++ {
		select {
		case <-stop:
			return
		default:
		}
		name := fmt.Sprintf("%d-%d", id, i)
		in := draw(random, name, h.Latest("").Mod)
		cmd := command(in)
		idempotent := retry && in.Kind != linearizable.Get
		if idempotent {
			cmd.IdempotencyKey = &kv.IdempotencyKey{Key: name, Fingerprint: [16]byte{byte(i), byte(i >> 8)}}
		}
		send := func(attempt int) (linearizable.Response, bool) {
			timeout := 2 * time.Second
			if idempotent && attempt == 0 { // many of them end before the response
				timeout = time.Duration(1+i%8) * time.Millisecond
			}
			out, err := request(pick(), in, cmd, timeout)
			return out, !errors.Is(err, errs.CommitTimeout)
		}
		h.Call(id, in, send, func(attempt int) bool { return idempotent && attempt <= 100 })
	}
}

// draw returns a random request. Its condition is likely to name the latest revision.
func draw(random *rand.Rand, value string, latest int64) linearizable.Request {
	in := linearizable.Request{Key: random.IntN(linearizable.Keys), Value: value}
	switch random.IntN(10) {
	case 0, 1, 2:
		return linearizable.Request{Kind: linearizable.Get, Key: in.Key}
	case 3, 4:
		in.Kind = linearizable.Txn
		if random.IntN(2) == 0 {
			in.Value = "seed"
		}
		return in
	case 5:
		in.Kind = linearizable.Delete
		in.Value = ""
	case 6:
		in.Value = "seed"
	}
	in.If = kv.Check(random.IntN(5))
	in.IfRevision = max(1, latest-random.Int64N(2))
	return in
}

func keyName(i int) string { return fmt.Sprintf("cell-%d", i) }

// command returns the command for a request that is not a read.
func command(in linearizable.Request) *kv.Command {
	key := keyName(in.Key)
	if in.Kind == linearizable.Txn {
		t := &kv.Txn{
			If:   []kv.Compare{{Key: key, Target: kv.TargetValue, Op: kv.Equal, Value: []byte(in.Value)}},
			Else: []kv.TxnOp{{Op: kv.OpDeleteRange, Span: record.SingleKey(key)}},
		}
		for i := range linearizable.Keys {
			t.Then = append(t.Then, kv.TxnOp{Op: kv.OpPut, Key: keyName(i), Value: []byte(in.Value + "+")})
		}
		return &kv.Command{Op: kv.OpTxn, Txn: t}
	}
	c := &kv.Command{Op: kv.OpPut, Key: key, Value: []byte(in.Value)}
	if in.Kind == linearizable.Delete {
		c.Op = kv.OpDelete
		c.Value = nil
	}
	c.If.Kind = in.If
	if in.If == kv.CheckAnyOf || in.If == kv.CheckNoneOf {
		c.If.Revisions = []int64{in.IfRevision}
	}
	return c
}

// request reads a key or proposes cmd, and converts the result to what the model predicts.
func request(s Store, in linearizable.Request, cmd *kv.Command, timeout time.Duration) (linearizable.Response, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if in.Kind == linearizable.Get {
		e, revision, err := s.Get(ctx, keyName(in.Key), frontend.ReadOptions{})
		known := err == nil || errors.Is(err, errs.KeyNotFound)
		return linearizable.Response{Known: known, Revision: revision, Existed: err == nil, Entry: entry(e)}, err
	}
	r, err := s.Propose(ctx, cmd)
	if err != nil {
		return linearizable.Response{}, err
	}
	out := linearizable.Response{Known: true, Revision: r.Revision, Refused: r.Refused == kv.RefusedCondition}
	if in.Kind == linearizable.Txn {
		out.Succeeded = r.Txn.Succeeded
		return out, nil
	}
	refusedWithEntry := out.Refused && r.Entry.ModRevision != 0
	deleted := in.Kind == linearizable.Delete && r.Deleted == 1
	out.Existed = r.Existed || refusedWithEntry || deleted
	out.Entry = entry(r.Entry)
	return out, nil
}

func entry(e record.Entry) linearizable.Entry {
	return linearizable.Entry{Value: string(e.Value), Create: e.CreateRevision, Mod: e.ModRevision, Version: e.Version}
}
