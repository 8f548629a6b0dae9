package httpapi

import (
	"net/http"
	"strings"
	"time"

	"pontoon/internal/data/record"
	"pontoon/internal/frontend/access"
)

// This file tells package access, which decides who may do what, which rights a request needs. It also ends requests
// whose credentials are revoked.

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
	c.opt.read.ShowHidden = c.req.SeesHidden()
	if c.onEtcdPort {
		if err := c.checkEtcdPortRights(); err != nil {
			return err
		}
	}
	if c.opt.isOn(optTokens) && !c.req.Token.Rights.Tokens { // not by Authorize, because a stale export needs no majority
		return c.req.MissingRight(access.ForTokens)
	}

	if c.route.needs != needKeys || c.mutates() || c.req.HasAllRights() {
		return nil
	}
	return c.req.CheckRead(c.reads()...)
}

// reads returns the keys about which the response contains information.
func (c *Call) reads() []record.Span {
	switch {
	case strings.HasSuffix(c.route.path, "{key}"):
		key, err := targetKey(&c.req)
		if err != nil {
			return nil // the request fails with the same error
		}
		return []record.Span{record.SingleKey(key)}
	case c.route.takes&optMatch != 0:
		return nil // the handler checks this, also for POST
	case c.route.takes&optWatchKey != 0:
		return c.opt.watchFilter().Spans
	case c.route.path == "/v1/leases/{id}":
		return nil // its keys are checked when they are known
	}
	return []record.Span{c.opt.span} // all keys, for the lists of leases and backups
}

// isSingleStep reports whether the request reads or changes one key without a long poll. Such a request ends at its
// deadline, and its only step checks the credentials (see frontend.Request), so it can avoid the cost of
// endWhenRevoked.
func (c *Call) isSingleStep() bool {
	return strings.HasSuffix(c.route.path, "{key}") && !c.opt.has(optPreferWait|optHistory)
}

// endWhenRevoked cancels the request's context if its credentials are revoked before stop is called. If the handler is
// waiting for the client to read or to send, the connection's deadlines end that wait a moment later.
func (c *Call) endWhenRevoked() (stop func()) {
	w := c.out.w
	c.req.Context, stop = c.req.UntilRevoked(c.req.Context, func() {
		// An error means that the client has left.
		conn := http.NewResponseController(w)
		past := time.Unix(1, 0)
		_ = conn.SetReadDeadline(past)
		_ = conn.SetWriteDeadline(past)
	})
	return stop
}
