package httpapi

import (
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
)

// watchers starts and ends the watcher of a watch or a long poll, within the limits.
type watchers struct {
	req     *frontend.Request
	slots   *admission
	store   frontend.Store
	metrics *httpMetrics
	read    frontend.Consistency
}

func newWatchers(c *Call) watchers {
	return watchers{
		req:     &c.req,
		slots:   &c.slots,
		store:   c.api.backend,
		metrics: c.api.metrics,
		read:    c.opt.read.Consistency,
	}
}

// subscribe starts a watcher, which the caller must pass to unsubscribe. The view is nil with watch.OnlyChanges.
func (ws *watchers) subscribe(f watch.Filter, start watch.Start) (*watch.Watcher, history.History, *kv.View, error) {
	slots := &ws.req.Access.Watches
	if !ws.slots.mayWait() {
		return nil, history.History{}, nil, errs.LimitWaiters.Wrap(errs.TooManyWatches)
	}
	if !slots.Acquire(ws.req.Principal(), access.MaxWatches) {
		return nil, history.History{}, nil, errs.TooManyWatches
	}
	w, h, view, err := ws.store.Subscribe(f, start)
	if err != nil {
		slots.Release(ws.req.Principal())
		return nil, h, nil, err
	}
	ws.metrics.watchers.Add(1)
	return w, h, view, nil
}

func (ws *watchers) unsubscribe(w *watch.Watcher) {
	w.Close()
	ws.metrics.watchers.Add(-1)
	ws.req.Access.Watches.Release(ws.req.Principal())
}

// unavailable is frontend.Store.Unavailable for this request. A request that accepts stale data can stay on any member.
func (ws *watchers) unavailable() (changed <-chan struct{}, why error) {
	if ws.read == frontend.Stale {
		return nil, nil
	}
	return ws.store.Unavailable()
}
