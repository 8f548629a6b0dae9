package httpapi

import (
	"context"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
)

// executor runs the commands and the reads of one request, within its deadline and with its client's rights.
type executor struct {
	req        *frontend.Request
	store      frontend.Store
	opt        *options
	out        *response // for the headers that every response to a command has
	onEtcdPort bool

	command kv.Command // the latest command that was proposed
	audited bool       // a line is in the audit log
}

// execute is executeWith on the store.
func (x *executor) execute(command kv.Command) (kv.Result, error) {
	return x.executeWith(frontend.ProposeOrRead(x.store), command)
}

// executeWith passes a command to propose; see frontend.Request.Execute.
func (x *executor) executeWith(propose frontend.Proposer, command kv.Command) (kv.Result, error) {
	x.command = command // avoids an allocation, because x is on the heap
	if x.onEtcdPort && !x.req.HasAllRights() {
		if err := x.checkPutsAreReadable(&x.command); err != nil {
			return kv.Result{}, err
		}
	}
	x.audited = true
	res, err := x.req.Execute(propose, &x.command)
	x.out.setIdempotencyHeaders(&res)
	if res.Refused == kv.RefusedCondition {
		err = x.out.preconditionFailed(res.Entry.ModRevision, res.Revision)
	}
	return res, err
}

// changeCluster is frontend.Request.ChangeCluster.
func (x *executor) changeCluster(change func(context.Context) error) error {
	x.audited = true
	return x.req.ChangeCluster(change)
}

// idempotencyKey returns the key for a command, or nil; see options.idempotencyKey.
func (x *executor) idempotencyKey(body []byte) *kv.IdempotencyKey {
	return x.opt.idempotencyKey(x.req.Target, body)
}

// readView calls f with the selected state. It returns its slot before anything is sent to the client.
func (x *executor) readView(f func(*kv.View)) error {
	return x.req.View(x.store, x.opt.read, replica.ShortRead, func(v *kv.View) error {
		f(v)
		return nil
	})
}

// readHistory returns the history, as recent as the request requires.
func (x *executor) readHistory() (h history.History, err error) {
	err = x.req.Read(func(ctx context.Context) (err error) {
		h, err = x.store.History(ctx, x.opt.read)
		return err
	})
	return h, err
}

// renewDeadline gives the next wait of a long request its own deadline. An explicit timeout= applies to the whole
// request instead.
func (x *executor) renewDeadline() {
	if !x.opt.has(optTimeout) {
		x.req.Deadline = time.Now().Add(x.req.Limits.DefaultTimeout)
	}
}

// checkProgress returns an error if a long read should end. Its duration depends on the size of the store, so by
// default it continues after the deadline, for as long as the client waits.
func (x *executor) checkProgress() error {
	if time.Now().Before(x.req.Deadline) {
		return nil
	}
	if x.opt.has(optTimeout) || x.req.Context.Err() != nil {
		return errs.ReadTimeout
	}
	return nil
}

// checkProgressAndHeap returns checkProgress for a read that collects keys from the history.
func (x *executor) checkProgressAndHeap() func() error {
	return replica.StopIfHeapExceeds(x.req.Limits.MaxHeap, x.checkProgress)
}
