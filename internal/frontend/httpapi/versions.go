package httpapi

import (
	"context"
	"fmt"
	"net/http"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// versionsCall is a request for GET /v1/kv/{key}?history=N.
type versionsCall struct {
	req   *frontend.Request
	store frontend.Store
	out   *response
	read  frontend.ReadOptions
	limit int // of versions
}

func serveVersions(c *Call) error {
	key, err := c.ParseGet()
	if err != nil {
		return err
	}
	v := versionsCall{req: &c.req, store: c.api.backend, out: &c.out, read: c.opt.read, limit: c.opt.count(optHistory)}
	return v.serve(key)
}

// serve sends each version before it rebuilds the next one, so it needs memory only for the largest event.
func (c *versionsCall) serve(key string) error {
	var h history.History
	var only record.Entry // the current version, if the key has not changed since the oldest event
	err := c.req.Read(func(ctx context.Context) (err error) {
		if h, err = c.store.History(ctx, c.read); err != nil {
			return err
		}
		changed := false
		h.KeyEvents(key, func(history.Event) bool {
			changed = true
			return false
		})
		if !changed {
			// A compaction may follow h.
			current := frontend.ReadOptions{Consistency: frontend.Stale, Revision: h.Revision(), ShowHidden: true}
			only, _, err = c.store.Get(ctx, key, current)
		}
		return err
	})
	if err != nil {
		return err
	}

	c.out.setRevision(h.Revision())
	p := c.out.startPieces(headerJSON) // for an api.History
	p.buf = fmt.Appendf(p.buf, `{"revision":%d,"compact_revision":%d,"items":[`, h.Revision(), h.Compacted())
	err = c.appendVersions(p, h, key, only)
	switch {
	case err == nil:
		p.buf = append(p.buf, ']', '}', '\n')
		p.done()
		return nil
	case !p.begun:
		p.release()
		return err
	}
	c.req.Limits.Refusals.Add(errs.LimitOf(err))
	panic(http.ErrAbortHandler) // panic: net/http aborts the response, whose status has been sent
}

// appendVersions appends the versions of a key, newest first, up to the limit of the request. The oldest event also
// provides the version that preceded it. oldest is the only version if the key has no events, and otherwise zero.
func (c *versionsCall) appendVersions(p *pieces, h history.History, key string, oldest record.Entry) (err error) {
	sent := 0
	add := func(e api.Entry, held int) bool {
		if err = c.out.memory.cover(int64(held)); err != nil {
			return false
		}
		sent++
		if sent > 1 {
			p.buf = append(p.buf, ',')
		}
		e.Time = h.Time(e.ModRevision)
		return p.entry(&e) && sent < c.limit
	}

	more := true
	if oldest.ModRevision == 0 {
		h.KeyEvents(key, func(e history.Event) bool {
			shown := kvjson.Entry(&e.Entry)
			if e.Deleted {
				shown = api.Entry{Key: key, ModRevision: e.Revision, Deleted: true}
			}
			oldest = e.Prev
			more = add(shown, len(e.Entry.Value)+len(e.Prev.Value))
			return more
		})
	}
	if more && oldest.ModRevision != 0 {
		add(kvjson.Entry(&oldest), len(oldest.Value))
	}
	return err
}
