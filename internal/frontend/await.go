package frontend

import (
	"context"
	"errors"
	"fmt"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/access"
)

// CheckOpen returns errs.AwaitingRestore if the cluster is closed to clients (see kv.State.AwaitsRestore). It must
// precede Authorize, because a closed cluster knows no tokens, and clients give up when theirs is rejected.
//
// The cluster may have opened without this member, so the member catches up before it calls the cluster closed. If it
// cannot, the error is that of an outage.
func (r *Request) CheckOpen() error {
	a := r.Access
	if a.IsOpen() {
		return nil
	}

	ctx, cancel := r.WithDeadline()
	defer cancel()
	err := a.Tokens.AwaitReplay(ctx) // needs no majority, so stale reads work after a restart
	if err == nil && !a.IsOpen() {
		err = a.Tokens.CatchUp(ctx)
	}
	switch {
	case a.IsOpen():
		return nil
	case err != nil:
		return notApplied(err)
	}
	return errs.AwaitingRestore
}

// notApplied returns the error for a request that could not start because a read has failed. The outcome of a timeout
// is unknown, so clients would not retry a write.
func notApplied(err error) error {
	if errors.Is(err, errs.ReadTimeout) {
		return errs.Outdated
	}
	return err
}

// AwaitWriters delays a request for a range of keys if the cluster has just opened; see access.Opening.
func (r *Request) AwaitWriters() error {
	for delay := r.Access.Opening.ListDelay(); delay > 0; delay = r.Access.Opening.ListDelay() {
		if err := r.Pause(delay, "services are registering again after a restore"); err != nil {
			return err
		}
	}
	return nil
}

// WhyLocksWait is the reason for a pause until the locks of a lost cluster have expired.
const WhyLocksWait = "clients may still hold locks of the lost cluster"

// AwaitOldLocks delays a command that could acquire a lock if the cluster has just opened; see access.Opening.
func (r *Request) AwaitOldLocks(s Store, command *kv.Command) error {
	if !r.Access.Opening.MayDelayLocks() {
		return nil
	}
	puts := command.ConditionalLeasedPuts()
	if len(puts) == 0 {
		return nil
	}

	var longest time.Duration
	findLongest := func(v *kv.View) error {
		for _, put := range puts {
			lease, _ := v.Lease(put.Lease) // if it is unknown, the command will fail
			if ttl := max(put.TTL, lease.TTL); ttl <= access.MaxLockTTL {
				longest = max(longest, ttl)
			}
		}
		return nil
	}
	// The read is linearizable, because another member may have just granted the lease.
	err := r.Wait(func(ctx context.Context) error { return s.Read(ctx, ReadOptions{}, false, findLongest) })
	if err != nil {
		return notApplied(err)
	}
	return r.Pause(r.Access.Opening.LockDelay(longest), WhyLocksWait)
}

// Pause delays a request. The delay counts only against a timeout that the client has chosen.
func (r *Request) Pause(d time.Duration, why string) error {
	if d <= 0 {
		return nil
	}
	hasDeadline := !r.Deadline.IsZero()
	if hasDeadline && !r.ClientChoseDeadline {
		r.Deadline = r.Deadline.Add(d)
	}
	tooLong := hasDeadline && time.Until(r.Deadline) <= d
	if tooLong || wait.Sleep(r.Context, d) != nil {
		return &errs.Error{
			Err:    errs.Outdated,
			Detail: fmt.Sprintf("the request must wait for %v, because %s", d.Round(time.Millisecond), why),
			Hint:   "retry after that time, or raise the timeout",
		}
	}
	return nil
}

// authorizeWhileClosed is Authorize for the calls that a closed cluster serves. It does not reject an unknown token,
// because the restore may bring it back.
func (r *Request) authorizeWhileClosed(right access.Right) error {
	err := r.Caller.Authorize(right, r.WithDeadline)
	switch {
	case !errors.Is(err, access.ErrUnknownToken):
		return err
	case r.Access.IsOpen(): // it may have opened after the token was looked up
		return r.Caller.Authorize(right, r.WithDeadline)
	}
	return &errs.Error{
		Err:  errs.AwaitingRestore,
		Hint: "tokens work again after the restore; until then, use --secret-file and no token",
	}
}
