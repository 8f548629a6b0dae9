package httpapi

import (
	"cmp"
	"fmt"
	"net/http"
	"sort"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/undosource"
)

// This file implements the calls that show what has happened: reads at a time, and lists of the latest changes.

// resolveTime replaces at= with the revision at that time.
func (c *Call) resolveTime() error {
	if err := c.opt.checkTime(); err != nil {
		return err
	}
	h, err := c.exec.readHistory()
	if err != nil {
		return err
	}
	c.opt.read.Revision = h.RevisionAt(c.opt.at)
	if c.opt.read.Revision == 0 {
		return undosource.BeyondHistory(h)
	}
	return nil
}

// checkTime rejects a value of at= that is in the future.
func (o *options) checkTime() error {
	now := time.Now()
	if !o.at.After(now) {
		return nil
	}
	return &errs.Error{
		Err:    errs.FutureRevision,
		Hint:   "check the time zone, and the clocks",
		Detail: "the time is in the future; on this member, it is " + now.UTC().Format(time.RFC3339),
	}
}

const (
	defaultActions = 30
	maxFilterBytes = 2 << 20 // in all items together, each of which repeats the filter
	maxTerms       = 16      // keys, prefixes and patterns of a selection; each key is compared with all of them
)

// changesCall is a request for /v1/changes.
type changesCall struct {
	req   *frontend.Request
	opt   *options
	slots *admission
	exec  *executor
	out   *response
}

func newChangesCall(c *Call) changesCall {
	return changesCall{req: &c.req, opt: &c.opt, slots: &c.slots, exec: &c.exec, out: &c.out}
}

// list serves GET /v1/changes.
func (c changesCall) list() error {
	limit := cmp.Or(c.opt.count(optLimit), defaultActions)
	if limit > maxHistory {
		return badRequest(fmt.Sprintf(`query option limit="%d": must be between 1 and %d`, limit, maxHistory))
	}
	if limit*len(c.opt.query) > maxFilterBytes {
		return badRequest("the selection is too long for this many changes; lower the limit")
	}
	selected, err := c.opt.selection()
	if err != nil {
		return err
	}
	return c.slots.longRead(func() error {
		h, err := c.exec.readHistory()
		if err != nil {
			return err
		}
		if c.opt.read.Revision != 0 && c.opt.read.Revision < h.Compacted() {
			return undosource.BeyondHistory(h)
		}
		log, err := selected.log(c.req, h, c.exec.checkProgressAndHeap())
		if err != nil {
			return err
		}
		actions, err := log.Actions(cmp.Or(c.opt.read.Revision, h.Revision()), limit)
		if err != nil {
			return err
		}
		if err := c.req.StillAllowed(); err != nil {
			return err
		}
		c.out.setRevision(h.Revision())
		return c.out.writeJSON(http.StatusOK, api.Actions{Revision: h.Revision(), Since: h.FirstTime(), Items: actions})
	})
}

// changeSelection selects changes in the history, for a list of changes or an undo.
type changeSelection struct {
	keys              undo.Selection // from the options key, prefix and match; empty means all keys
	noPuts, noDeletes bool
	listLeased        bool
}

func (o *options) selection() (changeSelection, error) {
	s := changeSelection{
		keys:       undo.Select(o.texts(optWatchKey), o.texts(optWatchPrefix), o.texts(optMatch)),
		noPuts:     o.excludesEvent("put"),
		noDeletes:  o.excludesEvent("delete"),
		listLeased: o.isOn(optLeased),
	}
	if len(s.keys) > maxTerms {
		return s, badRequest(fmt.Sprintf("select at most %d keys, prefixes or patterns", maxTerms))
	}
	return s, nil
}

// log returns the selected changes in h that the client may read. For stop, see undo.Log.Stop.
func (s *changeSelection) log(req *frontend.Request, h history.History, stop func() error) (*undo.Log, error) {
	readable := req.Token.Rights.Readable()
	if err := req.CheckRead(readable...); err != nil { // so that the request ends if the client loses a right
		return nil, err
	}
	return &undo.Log{
		History:    h,
		Readable:   func(key string) bool { return contains(readable, key) },
		Keys:       s.keys,
		NoPuts:     s.noPuts,
		NoDeletes:  s.noDeletes,
		ListLeased: s.listLeased,
		Stop:       stop,
	}, nil
}

// contains reports whether a key is in one of the spans, which are ascending and disjoint.
func contains(spans []record.Span, key string) bool {
	next := sort.Search(len(spans), func(i int) bool { return spans[i].Start > key })
	return next > 0 && spans[next-1].Contains(key)
}

// erase serves DELETE /v1/changes.
func (c changesCall) erase() error {
	if !c.opt.isOn(optAll) {
		return &errs.Error{
			Err:    errs.BadRequest,
			Detail: "refusing to erase the history: afterward, no earlier change can be undone without a backup",
			Hint:   "use all=true to erase it",
		}
	}
	res, err := c.exec.execute(kv.Command{Op: kv.OpEraseHistory})
	if err != nil {
		return err
	}
	c.out.setRevision(res.Revision)
	c.out.writeHeader(http.StatusNoContent)
	return nil
}
