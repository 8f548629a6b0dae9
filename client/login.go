package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"pontoon/api"
)

const loginPath = "/v3/auth/authenticate"

// Login returns the token of a user that was created through etcd's API, for Options.Token. The token
// is valid until the password changes or, with --auth-token=jwt, until it expires. It is empty if the
// cluster does not require authentication.
//
// The endpoints must serve etcd's API, and the cluster must have a majority.
func (c *Client) Login(ctx context.Context, user, password string) (token string, err error) {
	body, err := json.Marshal(map[string]string{"name": user, "password": password})
	if err != nil {
		return "", err
	}
	var response struct{ Token string }
	err = c.send(ctx, &request{
		method:       http.MethodPost,
		path:         loginPath,
		body:         body,
		repeatable:   true,
		readResponse: decode(&response),
	})
	e, is := errors.AsType[*Error](err)
	if !is {
		return response.Token, err
	}

	// etcd's errors can be told apart only by their messages.
	switch {
	case strings.Contains(e.Detail, "authentication is not enabled"):
		return "", nil
	case strings.Contains(e.Detail, "authentication failed"):
		e.Detail = "wrong user name or password"
		e.Hint = "check both; etcdctl user passwd sets a new password"
	case strings.Contains(e.Detail, api.TooManyLoginsText):
		e.Hint = "check the member's log for a client that keeps sending a wrong password"
	case strings.Contains(e.Detail, api.AwaitingRestoreText):
		e.Code = api.CodeAwaitingRestore
		e.Detail = "the cluster is waiting for a restore, and has no users yet"
		e.Hint = "retry later; an operator opens the cluster with pontoon restore"
	case e.Code == api.CodePathNotFound:
		e.Detail = "this port does not accept passwords"
		e.Hint = "use etcd's client URL, or a token"
	case e.Status >= http.StatusInternalServerError,
		strings.HasSuffix(e.Detail, io.ErrUnexpectedEOF.Error()): // an unavailable member breaks the connection
		e.Hint = "a login needs a majority of the members; check that they are running and connected"
	}
	e.Title = "Login failed"
	e.Outcome = api.OutcomeNotApplied
	return "", err
}

// attemptWithLogin is like attempt. If the member rejects the token, for example because it has expired, the client
// logs in as Options.User and tries once more. A stream cannot be sent twice, so it relies on an earlier request.
func (c *Client) attemptWithLogin(ctx context.Context, r *request, deadline time.Time) error {
	err := c.attempt(ctx, r, deadline)
	if err == nil || c.options.User == "" || r.path == loginPath || r.stream != nil || r.final {
		return err
	}
	rejection, is := errors.AsType[*Error](err)
	if !is || rejection.Code != api.CodeUnauthenticated || rejection.Applied != nil {
		return err
	}

	token, err := c.Login(ctx, c.options.User, c.options.Password)
	if failure, is := errors.AsType[*Error](err); is {
		failure.Outcome = rejection.Outcome // the caller needs the outcome of its own request
		return failure
	}
	if err != nil {
		return err
	}
	renewed := *c.credentials.Load()
	renewed.token = token
	c.credentials.Store(&renewed)
	return c.attempt(ctx, r, deadline)
}
