package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
)

// Store is a member as clients use it.
type Store interface {
	Propose(context.Context, *kv.Command) (kv.Result, error)
	Get(context.Context, string, frontend.ReadOptions) (kv.Entry, int64, error)
}

// History records what concurrent clients do and see: reads, conditional writes, transactions, and retries with an
// idempotency key. Each change has its own revision, so the model below can predict the revision in each response. A
// write that took effect twice, or never, is not linearizable.
type History struct {
	start time.Time
	mu    struct {
		sync.Mutex
		ops              []porcupine.Operation
		unknown, retried int
		lastRev          int64
	}
}

// NewHistory returns an empty history.
func NewHistory() *History { return &History{start: time.Now()} }

// Check checks that the history is linearizable, and that it contains retries.
func (h *History) Check(t testing.TB) {
	t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	res, _ := porcupine.CheckOperationsVerbose(model, h.mu.ops, 30*time.Second)
	t.Logf("%d operations, %d with unknown outcome, %d retries: %s", len(h.mu.ops), h.mu.unknown, h.mu.retried, res)
	if res == porcupine.Illegal {
		t.Fatal("the history is not linearizable")
	}
	if h.mu.retried == 0 {
		t.Error("nothing was retried, so idempotency keys were not tested")
	}
}

const modelKeys = 3

// modelState is the expected state of the store.
type modelState struct {
	revision int64
	cells    [modelKeys]cell
}

type cell struct {
	value                string
	create, mod, version int64 // mod is 0 if the key does not exist
}

// request is the input of an operation.
type request struct {
	get     bool
	txn     bool // if the key has this value, put all keys; otherwise, delete the key
	delete  bool
	key     int
	value   string
	ifExist kv.Check
	ifRev   int64
}

// response is the output of an operation.
type response struct {
	known    bool
	revision int64
	refused  bool
	existed  bool
	success  bool
	entry    cell
}

var model = porcupine.Model{
	Init: func() any { return modelState{revision: 1} },
	Step: func(state, input, output any) (bool, any) {
		in, out := input.(request), output.(response)
		next, want := state.(modelState).step(in)
		if !out.known {
			return true, next
		}
		if out.entry.value == "" || in.delete { // a replayed result does not contain the value
			want.entry.value = out.entry.value
		}
		return out == want, next
	},
	Equal:             func(a, b any) bool { return a == b },
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v → %+v", in, out) },
}

// step returns the state after a request, and the expected response.
func (m modelState) step(in request) (modelState, response) {
	c := &m.cells[in.key]
	out := response{known: true, entry: *c, existed: c.mod != 0}
	put := func(i int, value string) {
		c := &m.cells[i]
		if c.mod == 0 {
			c.create = m.revision
		}
		c.value, c.mod = value, m.revision
		c.version++
	}
	switch {
	case in.get:
	case in.txn && c.mod != 0 && c.value == in.value:
		m.revision++
		for i := range m.cells {
			put(i, in.value+"+")
		}
		out.success = true
	case in.txn:
		if c.mod != 0 {
			m.revision++
			*c = cell{}
		}
	case in.refused(c):
		out.refused = true
	case in.delete:
		if c.mod != 0 {
			m.revision++
			*c = cell{}
		}
	default:
		m.revision++
		put(in.key, in.value)
		out.entry = *c
	}
	if in.txn {
		out.entry, out.existed = cell{}, false
	}
	out.revision = m.revision
	return m, out
}

// refused reports whether the precondition of a write fails.
func (in request) refused(c *cell) bool {
	switch in.ifExist {
	case kv.CheckExists:
		return c.mod == 0
	case kv.CheckAbsent:
		return c.mod != 0
	case kv.CheckAnyOf:
		return c.mod == 0 || c.mod != in.ifRev
	case kv.CheckNoneOf:
		return c.mod == in.ifRev
	}
	return false
}

func keyName(i int) string { return fmt.Sprintf("cell-%d", i) }

func (in request) command() *kv.Command {
	if in.txn {
		t := &kv.Txn{
			If:   []kv.Compare{{Key: keyName(in.key), Target: kv.TargetValue, Op: kv.Equal, Value: []byte(in.value)}},
			Else: []kv.TxnOp{{Op: kv.OpDeleteRange, Span: kv.SingleKey(keyName(in.key))}},
		}
		for i := range modelKeys {
			t.Then = append(t.Then, kv.TxnOp{Op: kv.OpPut, Key: keyName(i), Value: []byte(in.value + "+")})
		}
		return &kv.Command{Op: kv.OpTxn, Txn: t}
	}
	c := &kv.Command{Op: kv.OpPut, Key: keyName(in.key), Value: []byte(in.value)}
	if in.delete {
		c.Op, c.Value = kv.OpDelete, nil
	}
	c.If.Kind = in.ifExist
	if in.ifExist == kv.CheckAnyOf || in.ifExist == kv.CheckNoneOf {
		c.If.Revisions = []int64{in.ifRev}
	}
	return c
}

// response converts a result to what the model predicts.
func (in request) response(r *kv.Result) response {
	out := response{known: true, revision: r.Revision, refused: r.Refused == kv.RefusedCondition}
	if in.txn {
		out.success = r.Txn.Succeeded
		return out
	}
	out.existed = r.Existed || out.refused && r.Entry.ModRevision != 0 || in.delete && r.Deleted == 1
	out.entry = cell{string(r.Entry.Value), r.Entry.CreateRevision, r.Entry.ModRevision, r.Entry.Version}
	return out
}

// RunClient sends random requests to the members that pick returns, until stop is closed. If retry is set, it repeats a
// request with an unknown outcome, with the same idempotency key, until the outcome is known.
func (h *History) RunClient(id int, retry bool, pick func() Store, stop <-chan struct{}) {
	c := &client{id, retry, pick, h, rand.New(rand.NewPCG(uint64(id), 7))}
	for i := 0; ; i++ {
		select {
		case <-stop:
			return
		default:
		}
		in, start := c.draw(i), time.Now()
		if in.get {
			c.read(in, start)
		} else {
			c.write(in, start, i)
		}
	}
}

type client struct {
	id    int
	retry bool
	pick  func() Store
	h     *History
	rand  *rand.Rand
}

func (h *History) add(client int, in request, start time.Time, out response) {
	end := time.Since(h.start).Nanoseconds()
	h.mu.Lock()
	defer h.mu.Unlock()
	if !out.known { // it may take effect at any later time
		end = int64(time.Hour)
		h.mu.unknown++
	}
	h.mu.lastRev = max(h.mu.lastRev, out.entry.mod)
	h.mu.ops = append(h.mu.ops, porcupine.Operation{
		ClientId: client, Input: in, Call: start.Sub(h.start).Nanoseconds(), Output: out, Return: end,
	})
}

func (c *client) draw(i int) request {
	in := request{key: c.rand.IntN(modelKeys), value: fmt.Sprintf("%d-%d", c.id, i)}
	switch c.rand.IntN(10) {
	case 0, 1, 2:
		return request{get: true, key: in.key}
	case 3, 4:
		in.txn = true
		if c.rand.IntN(2) == 0 {
			in.value = "seed"
		}
		return in
	case 5:
		in.delete = true
		in.value = ""
	case 6:
		in.value = "seed"
	}
	in.ifExist = kv.Check(c.rand.IntN(5))
	if in.ifExist >= kv.CheckAnyOf {
		c.h.mu.Lock()
		in.ifRev = max(1, c.h.mu.lastRev-int64(c.rand.IntN(2)))
		c.h.mu.Unlock()
	}
	return in
}

func (c *client) read(in request, start time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	e, rev, err := c.pick().Get(ctx, keyName(in.key), frontend.ReadOptions{})
	if err != nil && !errors.Is(err, errs.KeyNotFound) {
		return
	}
	entry := cell{string(e.Value), e.CreateRevision, e.ModRevision, e.Version}
	c.h.add(c.id, in, start, response{known: true, revision: rev, existed: err == nil, entry: entry})
}

func (c *client) write(in request, start time.Time, i int) {
	cmd := in.command()
	if c.retry {
		cmd.IdempotencyKey = &kv.IdempotencyKey{Key: fmt.Sprintf("%d-%d", c.id, i), Fingerprint: [16]byte{byte(i), byte(i >> 8)}}
	}
	for attempt := 0; ; attempt++ {
		timeout := 2 * time.Second
		if c.retry && attempt == 0 { // many of them end before the response
			timeout = time.Millisecond + time.Duration(i%8)*time.Millisecond
		}
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		res, err := c.pick().Propose(ctx, cmd)
		cancel()
		switch {
		case err == nil:
			c.h.add(c.id, in, start, in.response(&res))
			return
		case c.retry && attempt < 100:
			c.h.mu.Lock()
			c.h.mu.retried++
			c.h.mu.Unlock()
			continue
		case errors.Is(err, errs.CommitTimeout):
			c.h.add(c.id, in, start, response{})
			return
		default:
			return // it never takes effect
		}
	}
}
