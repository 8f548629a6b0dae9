package proposal

import (
	"errors"
	"slices"
	"testing"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

func put(value int) *Proposal {
	return New(&kv.Command{Op: kv.OpPut, Key: "k", Value: make([]byte, value)})
}

// applied calls Applied for the batch with number seq of this member.
func (q *Queue) applied(seq uint64) *OpenBatch {
	var data []byte
	if b := q.mu.open[seq]; b != nil {
		data = b.Data
	}
	return q.Applied(&kv.Batch{Member: q.member, Incarnation: q.incarnation.Load(), Seq: seq}, data)
}

// A handler that gives up gets the right error in each state of its proposal, and its command is not proposed
// afterwards.
func TestAbandon(t *testing.T) {
	for name, x := range map[string]struct {
		before func(*Queue, *Proposal)
		want   error
	}{
		"waiting":            {func(*Queue, *Proposal) {}, errs.NotProposed},
		"proposed":           {func(q *Queue, _ *Proposal) { q.Next() }, errs.CommitTimeout},
		"dropped by raft":    {func(q *Queue, _ *Proposal) { q.Requeue(q.Next()) }, errs.NotProposed},
		"applied":            {func(q *Queue, p *Proposal) { q.Next(); p.Finish(kv.Result{}, nil) }, nil},
		"applied with error": {func(q *Queue, p *Proposal) { q.Next(); p.Finish(kv.Result{}, errs.Diverged) }, errs.Diverged},
		"failed without leader": {func(q *Queue, _ *Proposal) {
			q.FailOlder(func(uint64) bool { return true }, errs.NoLeader)
		}, errs.NoLeader},
	} {
		q, p := NewQueue(1, 1, 1<<20, func() {}), put(1)
		q.Add(p, 0)
		x.before(q, p)
		if _, err := p.Abandon(); !errors.Is(err, x.want) {
			t.Errorf("%s: %v, want %v", name, err, x.want)
		}
		if b := q.Next(); b != nil {
			t.Errorf("%s: the command is proposed afterwards", name)
		}
		if q.Waiting() != 0 {
			t.Errorf("%s: the command is still in the queue", name)
		}
	}
}

// The largest value is admitted, but a command that peers might be unable to receive is not.
func TestCommandsAreBounded(t *testing.T) {
	q := NewQueue(1, 1, 1<<30, func() {})
	if err := q.Reserve(put(kv.MaxValueSize)); err != nil {
		t.Errorf("the largest value: %v", err)
	}
	value := make([]byte, maxCommandBytes/2)
	puts := []kv.TxnOp{{Op: kv.OpPut, Key: "a", Value: value}, {Op: kv.OpPut, Key: "b", Value: value}}
	if err := q.Reserve(New(&kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: puts}})); !errors.Is(err, errs.TooLarge) {
		t.Errorf("a larger command: %v", err)
	}
}

// Batches have at most maxBatchCommands commands and maxBatchBytes bytes, except a single larger command. The order
// is kept, even if raft drops a batch.
func TestBatchesAreBounded(t *testing.T) {
	q := NewQueue(1, 1, 1<<30, func() {})
	var all []*Proposal
	add := func(value int) {
		all = append(all, put(value))
		q.Add(all[len(all)-1], 0)
	}
	for _, value := range []int{1, 1, 2 * maxBatchBytes, 1} {
		add(value)
	}
	first := q.Next()
	add(1)
	q.Requeue(first)
	for range maxBatchCommands {
		add(1)
	}
	var got []*Proposal
	var sizes []int
	for b := q.Next(); b != nil; b = q.Next() {
		got, sizes = append(got, b.Proposals...), append(sizes, len(b.Proposals))
	}
	if want := []int{2, 1, maxBatchCommands, 2}; !slices.Equal(sizes, want) || !slices.Equal(got, all) {
		t.Errorf("batches have %d commands, want %d; in order: %v", sizes, want, slices.Equal(got, all))
	}
}

// CanOpen limits the number of open batches, and keeps the oldest one within the replay window.
func TestOpenBatchesAreBounded(t *testing.T) {
	woken := 0
	q := NewQueue(1, 1, 1<<20, func() { woken++ })
	open := func() {
		t.Helper()
		q.Add(put(1), 0)
		if !q.CanOpen(false) {
			t.Fatalf("CanOpen does not allow batch %d", q.seq.Load()+1)
		}
		q.Next()
	}
	for range maxOpen {
		open()
	}
	if q.CanOpen(false) {
		t.Fatalf("CanOpen allows more than %d open batches", maxOpen)
	}
	for seq := uint64(2); seq <= maxOpen; seq++ {
		q.applied(seq)
	}
	if woken != 1 {
		t.Fatalf("wake was called %d times, want once", woken)
	}
	for q.seq.Load() < kv.ReplayWindow/2 {
		open()
		q.applied(q.seq.Load())
	}
	if q.CanOpen(false) {
		t.Fatal("CanOpen allows a batch that removes the oldest open one from the replay window")
	}
	if q.Applied(&kv.Batch{Member: 1, Incarnation: 2, Seq: 1}, nil) != nil ||
		q.Applied(&kv.Batch{Member: 2, Incarnation: 1, Seq: 1}, nil) != nil {
		t.Fatal("Applied returned a batch for another incarnation or member")
	}
	if q.applied(1) == nil || q.applied(1) != nil {
		t.Fatal("Applied must return a batch exactly once")
	}
}

// Batches are proposed again if the leader has changed, unless all handlers have given up.
func TestOverdue(t *testing.T) {
	tried := Attempt{Tick: 100, Leader: 2, Term: 5}
	for name, x := range map[string]struct {
		now  Attempt
		want int
	}{
		"immediately":               {tried, 0},
		"no response":               {Attempt{100 + 100*retryTicks, 2, 5}, 0},
		"new leader":                {Attempt{100, 3, 6}, 2},
		"same leader in a new term": {Attempt{100, 2, 7}, 2},
		"this member leads":         {Attempt{100, 1, 6}, 2},
	} {
		q := NewQueue(1, 1, 1<<20, func() {})
		for range 3 {
			p := put(1)
			q.Add(p, 0)
			b := q.Next()
			b.Tried = tried
			if b.seq == 2 {
				p.Abandon()
			}
		}
		got := q.Overdue(x.now)
		if len(got) != x.want {
			t.Errorf("%s: %d batches are proposed again, want %d", name, len(got), x.want)
			continue
		}
		if x.want != 2 {
			continue
		}
		if got[0].seq != 1 || got[1].seq != 3 {
			t.Errorf("%s: batches %d and %d are proposed again, want 1 and 3", name, got[0].seq, got[1].seq)
		}
		if open := len(q.Open()); open != 2 {
			t.Errorf("%s: %d batches are open, want 2", name, open)
		}
	}
	q := NewQueue(1, 1, 1<<20, func() {})
	q.Add(put(1), 0)
	q.Next().Tried = Attempt{0, 1, 5}
	if got := q.Overdue(Attempt{1000, 1, 5}); len(got) != 0 {
		t.Error("a leader proposes a batch again that is in its own log")
	}
}

// forward opens a batch with a value of the given size, which goes to leader 2 in term 5.
func (q *Queue) forward(size int, tick uint64) *OpenBatch {
	q.Add(put(size), tick)
	b := q.Next()
	b.Tried = Attempt{tick, 2, 5}
	return b
}

// wantDue checks how many batches and no-op writes are proposed at a tick, as the raft loop does it.
func (q *Queue) wantDue(t *testing.T, tick uint64, batches int, noop bool) {
	t.Helper()
	now := Attempt{tick, 2, 5}
	again := q.Overdue(now)
	for _, b := range again {
		b.Tried = now
	}
	gotNoop := q.NoopWrite(now) != nil
	if len(again) != batches || gotNoop != noop {
		t.Fatalf("at tick %d, %d batches are repeated, and a no-op write is due: %v; want %d and %v",
			tick, len(again), gotNoop, batches, noop)
	}
}

// A batch that may only be waiting in a queue is not repeated. Nor is a copy, until a later write has overtaken it too.
func TestOnlyOvertakenBatchesAreRepeated(t *testing.T) {
	q := NewQueue(1, 1, 1<<20, func() {})
	q.forward(1, 0)
	q.wantDue(t, retryTicks-1, 0, false)
	q.wantDue(t, retryTicks, 0, true) // number 2
	q.wantDue(t, retryTicks+1, 0, false)
	q.wantDue(t, 2*retryTicks, 0, true) // number 3

	q.applied(2)
	q.wantDue(t, 2*retryTicks+1, 1, false)
	q.applied(3)                        // it was sent before the copy
	q.wantDue(t, 4*retryTicks, 0, true) // number 4
	q.applied(4)
	q.wantDue(t, 4*retryTicks+1, 1, false)

	q.applied(1)
	q.wantDue(t, 100*retryTicks, 0, false)
}

// A batch that was overtaken is repeated, even if an earlier batch has been applied since then.
func TestBatchStaysOvertaken(t *testing.T) {
	q := NewQueue(1, 1, 1<<20, func() {})
	for range 3 {
		q.forward(1, 0)
	}
	q.applied(3)
	q.applied(1)
	q.wantDue(t, retryTicks, 1, false)
}

// A batch from before the machine was reverted has a higher number, but does not overtake the batches of this process.
func TestForeignBatchOvertakesNothing(t *testing.T) {
	q := NewQueue(1, 1, 1<<20, func() {})
	q.applied(1000)
	q.Renew(2, kv.BatchID{Incarnation: 1, Seq: 1000})
	q.forward(1, 0)
	q.wantDue(t, retryTicks, 0, true)
}

// No-op writes do not hide that a client's batch keeps getting lost. Once no client is waiting, they clear the error
// from Problem.
func TestNoopWritesDoNotHideFailures(t *testing.T) {
	const limit = 5 * time.Second
	q := NewQueue(1, 1, 1<<20, func() {})
	now := time.Now()
	q.Clock = func() time.Time { return now }
	b := q.forward(1, 0)

	now = now.Add(2 * limit)
	q.wantDue(t, retryTicks, 0, true)
	q.applied(2)
	if q.Problem(limit) == nil {
		t.Error("after a no-op write has overtaken a batch, there is no problem, want one")
	}

	b.Proposals[0].Abandon()
	q.wantDue(t, 2*retryTicks, 0, true)
	q.applied(3)
	if err := q.Problem(limit); err != nil {
		t.Errorf("after a no-op write without open batches, the problem is %q, want none", err)
	}
}

// Forwarded batches count toward their limit until they are applied, even if their handlers have given up.
func TestForwardedBytesAreBounded(t *testing.T) {
	q := NewQueue(1, 1, 1<<30, func() {})
	own := q.forward(maxForwardBytes, 0)
	own.Tried.Leader = 1
	if !q.CanOpen(false) {
		t.Error("CanOpen refuses a batch on the leader, want no limit on its bytes")
	}
	q.applied(own.seq)

	b := q.forward(maxForwardBytes, 0)
	b.Proposals[0].Abandon()
	q.wantDue(t, retryTicks, 0, true)
	if q.CanOpen(false) {
		t.Errorf("CanOpen allows a batch while %d bytes are forwarded, want a refusal", maxForwardBytes)
	}
	q.applied(b.seq)
	if !q.CanOpen(false) {
		t.Error("CanOpen refuses a batch after the forwarded one was applied, want it to be allowed")
	}
}

// If the data has a later incarnation of this member, all members ignore its batches. Renew proposes them again.
func TestRenew(t *testing.T) {
	q := NewQueue(1, 10, 1<<20, func() {})
	later := kv.BatchID{Incarnation: 11, Seq: 1}
	var all []*Proposal
	for range 3 {
		p := put(1)
		all = append(all, p)
		if err := q.Reserve(p); err != nil {
			t.Fatal(err)
		}
		q.Add(p, 1)
		q.Next()
	}
	if q.Superseded(kv.BatchID{Incarnation: 10, Seq: 3}) || !q.Superseded(later) {
		t.Error("wrong state before the renewal")
	}
	q.Renew(12, later)
	b := q.Next()
	if len(q.Open()) != 1 || !slices.Equal(b.Proposals, all) || q.Superseded(later) {
		t.Errorf("proposed again: %v; want %v", b.Proposals, all)
	}
	if q.Applied(&kv.Batch{Member: 1, Incarnation: 12, Seq: b.seq}, b.Data) != b {
		t.Error("the batch was not found")
	}
}

// The raft loop and the state machine can race to remove the same batch. Only one of them may use its proposals.
func TestAppliedBatchIsNotRequeued(t *testing.T) {
	q := NewQueue(1, 10, 1<<20, func() {})
	q.Add(put(1), 1)
	b := q.Next()
	q.applied(b.seq)
	q.Requeue(b)
	if q.Waiting() != 0 {
		t.Errorf("%d commands are waiting after an applied batch was requeued, want 0", q.Waiting())
	}
}
