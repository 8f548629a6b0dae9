package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"

	"pontoon/api"
)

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
		path:         "/v3/auth/authenticate",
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
	case strings.Contains(e.Detail, "too many requests to log in"):
		e.Hint = "check the member's log for a client that keeps sending a wrong password"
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
