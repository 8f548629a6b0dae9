// Package proposal queues the commands of this member's clients, packs them into log entries, and returns the results
// to the request handlers. It does not depend on raft. Three goroutines take part:
//
//	handler:    New → proposeC → Done → Outcome, or Abandon at the deadline
//	raft loop:  Queue.Add → Queue.Next, which returns an OpenBatch → raft; Queue.Requeue if raft drops it
//	apply:      Queue.Applied → Proposal.Finish
//
// A Proposal is one command. An OpenBatch is a log entry with one or more of them. When the leader changes, a member
// cannot know which of its entries were lost. So it proposes every batch that is not applied yet again
// (Queue.Overdue), and the state machine ignores duplicates (kv.Batch). This is the duplicate detection of Ongaro's
// thesis (6.3), with one session for each start of a member instead of one for each client.
//
// Proposals are pooled: do not use one after Outcome.
package proposal

import (
	"sync"
	"sync/atomic"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// Proposal is one command on its way from a handler to raft and back.
//
// state determines which error a handler may return when it gives up. The raft loop changes queued to proposed, and
// back if raft dropped the command. The handler changes either state to abandoned; the loop does so only from queued.
// All changes are atomic swaps, so a handler that finds "queued" knows that the command was not and will not be
// proposed.
type Proposal struct {
	command []byte
	addedAt uint64 // the tick at which it was queued
	state   atomic.Int32
	result  kv.Result
	err     error
	done    chan struct{} // receives one value; capacity 1
}

const (
	queued int32 = iota
	proposed
	abandoned
)

var pool = sync.Pool{New: func() any { return new(Proposal) }}

// New returns a proposal of c.
func New(c *kv.Command) *Proposal {
	p := pool.Get().(*Proposal)
	p.done = make(chan struct{}, 1) // not reused, because tests in virtual time (testing/synctest) cannot share a channel
	p.state.Store(queued)
	p.command = kv.AppendCommand(p.command[:0], c)
	return p
}

// Finish passes the outcome to the handler. Call it once.
func (p *Proposal) Finish(r kv.Result, err error) {
	p.result = r
	p.err = err
	p.done <- struct{}{}
}

// Done returns a channel that receives one value when the outcome is available.
func (p *Proposal) Done() <-chan struct{} { return p.done }

// Outcome returns the result of the command. The handler calls it after receiving from Done, and must not use p
// afterwards.
func (p *Proposal) Outcome() (kv.Result, error) {
	r, err := p.result, p.err
	p.result = kv.Result{}
	p.err = nil
	pool.Put(p)
	return r, err
}

// Abandon is called by a handler that stops waiting. It returns the outcome if there is one; errs.NotProposed if the
// command will never be applied; or errs.CommitTimeout if it may still be applied. The handler must not use p
// afterwards.
func (p *Proposal) Abandon() (kv.Result, error) {
	switch p.state.Swap(abandoned) {
	case queued:
		return kv.Result{}, errs.NotProposed
	case abandoned: // by Queue.FailOlder, which is about to call Finish
		<-p.done
		return p.result, p.err
	}

	// The command was proposed.
	select {
	case <-p.done: // applied in the meantime
		return p.result, p.err
	default:
		return kv.Result{}, errs.CommitTimeout
	}
}
