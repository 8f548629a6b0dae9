package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// This file implements the calls that help after a mistake: point-in-time reads, the latest changes in a range, and
// undo.
//
// A plan depends only on its options and on two revisions: the old one, and the base that it is compared with. So the
// member stores nothing between GET and POST, and any member computes the plan that the user has confirmed. The plan
// becomes one transaction, with the condition that each of its keys is still as it was at the base.

const maxUndoTerms = 16 // keys, prefixes and patterns of an undo; each may have to read all keys

// readHistory returns the history, as recent as the request requires.
func (c *Call) readHistory() (h kv.History, err error) {
	err = c.req.Read(func(ctx context.Context) (err error) {
		h, err = c.api.backend.History(ctx, c.read)
		return err
	})
	return h, err
}

// resolveTime replaces at= with the revision at that time.
func (c *Call) resolveTime() error {
	if now := time.Now(); c.opt.at.After(now) {
		return &httpError{
			err:    errs.FutureRevision,
			hint:   "check the time zone, and the clocks",
			detail: "the time is in the future; on this member, it is " + now.UTC().Format(time.RFC3339),
		}
	}
	h, err := c.readHistory()
	if err != nil {
		return err
	}
	c.read.Revision = h.RevisionAt(c.opt.at)
	if c.read.Revision == 0 {
		return beyondHistory(h)
	}
	return nil
}

// beyondHistory returns the error for a time or revision that is older than the history.
func beyondHistory(h kv.History) error {
	detail := fmt.Sprintf("the history only reaches back to revision %d", max(h.Compacted(), 1))
	if t := h.FirstTime(); !t.IsZero() {
		detail += ", and its times to " + t.Add(time.Second).Format(time.RFC3339)
	}
	return &httpError{
		err:    &errs.CompactedError{Compact: h.Compacted()},
		detail: detail,
		hint:   "choose a later moment, or get the keys from a backup: pontoon restore BACKUP --prefix P",
	}
}

// longRead runs a call that may read all keys or the entire history. Such calls share semaphore slots with exports.
func (c *Call) longRead(run func() error) error {
	principal := c.req.Principal()
	if !c.api.exports.Acquire(principal, c.api.limits.MaxExports) {
		return c.limitReached(c.api.limits.MaxExports, "concurrent exports",
			"retry when another export has finished, or on another member")
	}
	defer c.api.exports.Release(principal)
	return run()
}

// rangeHistory serves GET /v1/kv?history=N: the latest changes in a range, newest first and without values.
func (c *Call) rangeHistory() error {
	if err := c.rejectOptions("history", optLimit|optAfter|optCount|optKeys|optReverse|optDelimiter); err != nil {
		return err
	}
	h, err := c.readHistory()
	if err != nil {
		return err
	}
	if c.read.Revision != 0 && c.read.Revision < h.Compacted() {
		return beyondHistory(h)
	}

	latest := c.latestChanges(h)
	p := c.startHistory(h)
	p.entries(len(latest), func(i int) api.Entry {
		latest[i].Time = h.Time(latest[i].ModRevision)
		return latest[i]
	})
	p.buf = append(p.buf, ']', '}', '\n')
	p.done()
	return nil
}

// latestChanges returns the latest changes that the request selects, newest first.
func (c *Call) latestChanges(h kv.History) []api.Entry {
	o := &c.opt
	last := cmp.Or(c.read.Revision, h.Revision())
	noValues := func(kv.Event, int) (next, prev bool) { return false, false }

	var latest []api.Entry
	h.Scan(0, noValues, func(e kv.Event) bool {
		if e.Revision > last {
			return false
		}
		excluded := o.noPuts
		if e.Deleted {
			excluded = o.noDeletes
		}
		if !excluded && o.span.Contains(e.Entry.Key) {
			latest = latest[max(0, len(latest)+1-o.history):] // drops the oldest change if the list is full
			latest = append(latest, api.Entry{Key: e.Entry.Key, ModRevision: e.Revision, Deleted: e.Deleted})
		}
		return true
	})
	slices.Reverse(latest)
	return latest
}

// getUndo returns a plan.
func (c *Call) getUndo() error {
	return c.longRead(func() error {
		u, err := c.planUndo()
		if err != nil {
			return err
		}
		return c.writeJSON(http.StatusOK, u.Plan)
	})
}

// applyUndo applies a plan.
func (c *Call) applyUndo() error {
	var u *undo
	err := c.longRead(func() (err error) {
		u, err = c.planUndo()
		return err
	})
	if err != nil {
		return err
	}

	res, err := c.execute(kv.Command{Op: kv.OpTxn, Txn: &u.txn, IdempotencyKey: c.idempotencyKey(nil)})
	if err != nil {
		return err
	}
	if !res.Txn.Succeeded {
		return &httpError{
			err:    errs.Precondition,
			detail: "a key has changed since the plan was made; nothing was applied",
			hint:   "make a new plan; if clients keep changing these keys, stop them or select fewer keys",
		}
	}

	c.setRevision(res.Revision)
	return c.writeJSON(http.StatusOK, api.Imported{
		Put:      res.Txn.Put,
		Deleted:  res.Txn.Deleted,
		Skipped:  int64(u.Plan.Leased.Count),
		Revision: res.Revision,
	})
}

// undo is a plan with the transaction that applies it.
type undo struct {
	Planner
	c     *Call
	keys  Selection
	txn   kv.Txn
	bytes int64 // size of txn, even if it is not built
}

func (c *Call) planUndo() (*undo, error) {
	o := &c.opt
	u := &undo{c: c, keys: Select(o.watchKeys, o.watchPrefixes, o.patterns), txn: kv.Txn{CountsOnly: true}}
	u.Overwrite = o.isOn(optOverwrite)
	u.Delete = o.isOn(optDelete)
	switch {
	case len(u.keys) == 0 || len(u.keys) > maxUndoTerms:
		return nil, badRequest(fmt.Sprintf("select 1 to %d keys, prefixes or patterns; match=* selects all keys", maxUndoTerms))
	case c.read.Revision == 0:
		return nil, badRequest("query option revision or at is missing")
	case o.has(optBase) && o.base < c.read.Revision:
		return nil, badRequest("query option base must not be lower than revision")
	}
	if err := c.req.CheckRead(u.keys.Spans()...); err != nil {
		return nil, err
	}

	h, err := c.readHistory()
	if err != nil {
		return nil, err
	}
	if c.read.Revision < h.Compacted() {
		return nil, beyondHistory(h)
	}

	err = c.req.Read(func(ctx context.Context) error {
		return c.api.backend.Read(ctx, c.read, true, func(old *kv.View) error { return u.compare(ctx, old) })
	})
	u.Plan.More = errors.Is(err, errPlanTooLarge)
	if u.Plan.More && o.isOn(optPartial) {
		return u, nil
	}
	return u, err
}

var errPlanTooLarge = &httpError{
	err:    errs.TooLarge,
	detail: "the plan is too large for one change; nothing was applied",
	hint:   "select fewer keys, or apply it in several changes with ?partial=true",
}

// compare compares the selected keys at the old revision with those at the base.
func (u *undo) compare(ctx context.Context, old *kv.View) error {
	base, err := old.State().View(u.c.opt.base)
	if err != nil {
		return fmt.Errorf("%w: base %d", errs.FutureRevision, u.c.opt.base)
	}
	if base.Prepare(ctx.Err) != nil {
		return errs.ReadTimeout
	}
	u.Plan.Revision = old.Revision()
	u.Plan.Base = base.Revision()
	u.Plan.Time = old.State().History().Time(old.Revision())

	err = u.walk(ctx, old, func(then *kv.Entry) error {
		now, _ := base.Get(then.Key)
		return u.add(then, &now)
	})
	if err != nil {
		return err
	}
	if !u.Delete {
		return nil
	}
	return u.walk(ctx, base, func(now *kv.Entry) error {
		if then, existed := old.Get(now.Key); !existed {
			return u.add(&then, now)
		}
		return nil
	})
}

// walk calls f once for each selected key, even if several patterns match it.
func (u *undo) walk(ctx context.Context, v *kv.View, f func(*kv.Entry) error) (err error) {
	var current kv.Entry // reused, because it is on the heap
	for i, span := range u.keys.Spans() {
		v.Ascend(span, func(e kv.Entry) bool {
			if ctx.Err() != nil {
				err = errs.ReadTimeout
			} else if err == nil && matches(u.keys[i], e.Key) && !u.keys[:i].Has(e.Key) {
				current = e
				err = f(&current)
			}
			return err == nil
		})
	}
	return err
}

// add adds a key to the plan and, if the plan changes it, to the transaction.
func (u *undo) add(old, now *kv.Entry) error {
	before := u.Plan
	if !u.Add(old, now) {
		return nil
	}

	key := cmp.Or(old.Key, now.Key)
	size := 2*len(key) + len(old.Value) + 32 // the comparison has the key too
	u.bytes += int64(size)
	if u.bytes > u.c.api.limits.MaxTxnBytes && before.Changes() > 0 { // one key always fits
		u.Plan = before
		return errPlanTooLarge
	}

	if !u.c.mutates() {
		return nil
	}
	e := importEntry{key: key, value: old.Value, delete: old.Key == ""}
	u.txn.If = append(u.txn.If, unchanged(key, now.ModRevision))
	u.txn.Then = append(u.txn.Then, e.op(false))
	return u.c.reserveBody(size + 2*lineBytes)
}

// unchanged returns the condition that a key is still at a revision, which is 0 for a missing key.
func unchanged(key string, revision int64) kv.Compare {
	return kv.Compare{Key: key, Target: kv.TargetModRevision, Op: kv.Equal, Number: revision}
}
