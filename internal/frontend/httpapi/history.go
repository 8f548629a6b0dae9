package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"sort"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend/undosource"
)

// This file implements the calls that show what has happened: reads at a time, and lists of the latest changes.

// readHistory returns the history, as recent as the request requires.
func (c *Call) readHistory() (h history.History, err error) {
	err = c.req.Read(func(ctx context.Context) (err error) {
		h, err = c.api.backend.History(ctx, c.read)
		return err
	})
	return h, err
}

// resolveTime replaces at= with the revision at that time.
func (c *Call) resolveTime() error {
	if err := c.checkTime(); err != nil {
		return err
	}
	h, err := c.readHistory()
	if err != nil {
		return err
	}
	c.read.Revision = h.RevisionAt(c.opt.at)
	if c.read.Revision == 0 {
		return undosource.BeyondHistory(h)
	}
	return nil
}

// checkTime rejects a value of at= that is in the future.
func (c *Call) checkTime() error {
	now := time.Now()
	if !c.opt.at.After(now) {
		return nil
	}
	return &errs.Error{
		Err:    errs.FutureRevision,
		Hint:   "check the time zone, and the clocks",
		Detail: "the time is in the future; on this member, it is " + now.UTC().Format(time.RFC3339),
	}
}

// longRead runs a call that may read all keys or the entire history. Such calls share semaphore slots with exports.
func (c *Call) longRead(run func() error) error {
	principal := c.req.Principal()
	if !c.api.exports.Acquire(principal, c.api.limits.MaxExports) {
		return c.limitReached(errs.LimitExports, c.api.limits.MaxExports, "concurrent exports",
			"retry when another export has finished, or on another member")
	}
	defer c.api.exports.Release(principal)
	return run()
}

// checkProgress returns an error if a long read should end. Its duration depends on the size of the store, so by
// default it continues after the deadline, for as long as the client waits.
func (c *Call) checkProgress() error {
	if time.Now().Before(c.req.Deadline) {
		return nil
	}
	if c.opt.has(optTimeout) || c.req.Context.Err() != nil {
		return errs.ReadTimeout
	}
	return nil
}

// checkProgressAndHeap returns checkProgress for a read that collects keys from the history.
func (c *Call) checkProgressAndHeap() func() error {
	return replica.StopIfHeapExceeds(c.api.limits.MaxHeap, c.checkProgress)
}

const (
	defaultActions = 30
	maxFilterBytes = 2 << 20 // in all items together, each of which repeats the filter
	maxTerms       = 16      // keys, prefixes and patterns of a selection; each key is compared with all of them
)

// listChanges serves GET /v1/changes.
func (c *Call) listChanges() error {
	limit := cmp.Or(c.opt.limit, defaultActions)
	if limit > maxHistory {
		return badRequest(fmt.Sprintf(`query option limit="%d": must be between 1 and %d`, limit, maxHistory))
	}
	if limit*len(c.r.URL.RawQuery) > maxFilterBytes {
		return badRequest("the selection is too long for this many changes; lower the limit")
	}
	keys, err := c.selection()
	if err != nil {
		return err
	}
	return c.longRead(func() error {
		h, err := c.readHistory()
		if err != nil {
			return err
		}
		if c.read.Revision != 0 && c.read.Revision < h.Compacted() {
			return undosource.BeyondHistory(h)
		}
		log, err := c.changeLog(h, keys)
		if err != nil {
			return err
		}
		actions, err := log.Actions(cmp.Or(c.read.Revision, h.Revision()), limit)
		if err != nil {
			return err
		}
		if err := c.req.StillAllowed(); err != nil {
			return err
		}
		c.setRevision(h.Revision())
		return c.writeJSON(http.StatusOK, api.Actions{Revision: h.Revision(), Since: h.FirstTime(), Items: actions})
	})
}

// selection returns the keys that the options key, prefix and match select. It is empty if there are no such options.
func (c *Call) selection() (undo.Selection, error) {
	keys := undo.Select(c.opt.watchKeys, c.opt.watchPrefixes, c.opt.patterns)
	if len(keys) > maxTerms {
		return nil, badRequest(fmt.Sprintf("select at most %d keys, prefixes or patterns", maxTerms))
	}
	return keys, nil
}

// changeLog returns the changes in h that the request selects and that the client may read. An empty selection means
// all keys.
func (c *Call) changeLog(h history.History, keys undo.Selection) (*undo.Log, error) {
	readable := c.req.Token.Rights.Readable()
	if err := c.req.CheckRead(readable...); err != nil { // so that the request ends if the client loses a right
		return nil, err
	}
	return &undo.Log{
		History:    h,
		Readable:   func(key string) bool { return contains(readable, key) },
		Keys:       keys,
		NoPuts:     c.opt.noPuts,
		NoDeletes:  c.opt.noDeletes,
		ListLeased: c.opt.isOn(optLeased),
		Stop:       c.checkProgressAndHeap(),
	}, nil
}

// contains reports whether a key is in one of the spans, which are ascending and disjoint.
func contains(spans []record.Span, key string) bool {
	next := sort.Search(len(spans), func(i int) bool { return spans[i].Start > key })
	return next > 0 && spans[next-1].Contains(key)
}

// eraseHistory serves DELETE /v1/changes.
func (c *Call) eraseHistory() error {
	if !c.opt.isOn(optAll) {
		return &errs.Error{
			Err:    errs.BadRequest,
			Detail: "refusing to erase the history: afterward, no earlier change can be undone without a backup",
			Hint:   "use all=true to erase it",
		}
	}
	res, err := c.execute(kv.Command{Op: kv.OpEraseHistory})
	if err != nil {
		return err
	}
	c.setRevision(res.Revision)
	c.WriteHeader(http.StatusNoContent)
	return nil
}
