package httpapi

import (
	"context"
	"net/http"
	"strings"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/access"
)

// This file tells package access, which decides who may do what, which rights a request needs. It also ends streams
// whose token is deleted.

// need is what a request requires of its token, in addition to the rights for its keys.
type need uint8

const (
	needKeys    need = iota // only the rights for its keys
	needNothing             // not even a token
	needToken               // any token
	needCluster
	needTokens
)

// authorize identifies the client, and rejects what its token does not allow. Rights to write keys are checked where
// commands are applied (kv.State.Allowed).
func (c *Call) authorize() error {
	right := access.NoRight
	switch c.route.needs {
	case needNothing:
		return nil
	case needCluster:
		right = access.ChangeCluster
	case needTokens:
		right = access.ManageTokens
	}
	if err := c.req.Authorize(right); err != nil {
		return err
	}
	if c.route.needs != needKeys || c.mutates() {
		return nil
	}
	if !c.req.HasAllRights() {
		if err := c.req.CheckRead(c.reads()...); err != nil {
			return err
		}
	}
	c.endWithToken()
	return nil
}

// reads returns the keys about which the response contains information.
func (c *Call) reads() []kv.Span {
	switch {
	case strings.HasSuffix(c.route.path, "{key}"):
		key, err := c.key()
		if err != nil {
			return nil // the request fails with the same error
		}
		return []kv.Span{kv.SingleKey(key)}
	case c.route.takes&optWatchKey != 0:
		f := c.watchFilter()
		return wantedSpans(&f)
	case c.route.path == "/v1/leases/{id}":
		return nil // its keys are checked when they are known
	}
	return []kv.Span{c.opt.span} // all keys, for the list of leases
}

// endWithToken ends a response that may take long within a second after its token was deleted. If the client reads too
// slowly, the handler is stuck in a write, which is ended a moment later.
func (c *Call) endWithToken() {
	if c.route.takes&optWatchKey == 0 && !c.opt.has(optPreferWait) && !c.wantsNDJSON() {
		return
	}
	ctx, cancel := context.WithCancel(c.r.Context())
	c.r, c.req.Context = c.r.WithContext(ctx), ctx
	cutter := &streamCutter{conn: http.NewResponseController(c.w)}
	stop := c.req.OnRevoked(func() {
		if c.tokenRevoked.Swap(true) {
			cutter.cut()
		}
		cancel()
	})
	c.ended = func() {
		stop()
		cutter.stop()
		cancel()
	}
}
