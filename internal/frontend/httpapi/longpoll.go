package httpapi

import (
	"context"
	"errors"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
)

// longPoll is a GET of a key with Prefer: wait=.
type longPoll struct {
	req      *frontend.Request
	watchers watchers
	key      string
	known    *kv.Precondition // the versions that the client has; a missing key matches as revision 0
	until    time.Time        // the end of the wait, unless the request's deadline is earlier
}

// run waits until the key no longer matches p.known or the wait is over, and returns the key. A missing key is
// errs.KeyNotFound.
//
// readFirst must be as recent as the options require. It is called after subscribing, so that no change is missed.
func (p *longPoll) run(get Getter, readFirst func() (record.Entry, int64, error)) (record.Entry, int64, error) {
	w, _, _, err := p.watchers.subscribe(watch.Filter{Spans: []record.Span{record.SingleKey(p.key)}}, watch.OnlyChanges)
	if err != nil {
		return record.Entry{}, 0, err
	}
	defer p.watchers.unsubscribe(w)
	e, revision, err := readFirst()

	ctx := p.req.Context
	readCtx, cancel := context.WithDeadline(ctx, p.req.Deadline)
	defer cancel()
	timer := time.NewTimer(min(time.Until(p.until), time.Until(p.req.Deadline)))
	defer timer.Stop()
	unchanged := func() bool {
		wasRead := err == nil || errors.Is(err, errs.KeyNotFound)
		return wasRead && matchesTag(p.known, e.ModRevision)
	}
	for waiting := true; waiting && unchanged(); {
		changed, why := p.watchers.unavailable()
		if why != nil {
			return e, revision, why
		}
		select {
		case <-changed:
		case <-w.Wake():
			var batch [1]watch.Message
			_, st := w.Take(batch[:])
			waiting = !st.Dropped && !st.Closed // the client retries, here or on another member
		case <-timer.C:
			waiting = false
		case <-ctx.Done():
			return e, revision, context.Cause(ctx)
		}

		// A read of the local state does not wait, unless the member's data is suspect.
		e, revision, err = get(readCtx, frontend.ReadOptions{Consistency: frontend.Stale})
		if revoked := p.req.StillAllowed(); revoked != nil {
			err = revoked
		}
	}
	return e, revision, err
}
