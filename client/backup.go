package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strconv"

	"pontoon/api"
)

var errTruncated = errors.New("the backup is truncated: its last line is missing")

// Backup writes all keys of one revision to w, one entry per line, without blocking writes of other
// clients. The last line marks the backup as complete; [Client.Restore] refuses a backup without
// it. Backup also returns that line, which has the number of keys. o may be nil.
//
// The backup includes the tokens that this client may manage, with the hashes of their secrets.
//
// If the member aborts the backup because writes need its memory, the error is [api.CodeMemoryLow].
func (c *Client) Backup(ctx context.Context, w io.Writer, o *ReadOptions) (end api.Trailer, err error) {
	r := request{method: http.MethodGet, path: "/v1/kv", query: "tokens=true&" + o.query().Encode(), repeatable: true}
	r.set("Accept", "application/x-ndjson, application/problem+json")
	r.readResponse = func(_ http.Header, body io.Reader) error {
		r.final = true // another attempt would append to what has been written to w
		var last lastLine
		_, err := io.Copy(io.MultiWriter(&last, w), body)
		var aborted Error
		if json.Unmarshal(last, &aborted) == nil && aborted.Code != "" { // this is also the cause of err
			return &aborted
		}
		if err != nil {
			return err
		}
		if json.Unmarshal(last, &end) != nil || !end.End {
			return errTruncated
		}
		return nil
	}
	err = c.send(ctx, &r)
	// The client may lack permission to manage tokens.
	if e, is := errors.AsType[*Error](err); is && e.Status >= http.StatusBadRequest && e.Status <= http.StatusForbidden {
		r.query = o.query().Encode()
		err = c.send(ctx, &r)
	}
	return end, err
}

// lastLine is a writer that keeps only the last line, of at most maxLastLine bytes.
type lastLine []byte

const maxLastLine = 1024 // enough for a trailer or an error

func (l *lastLine) Write(p []byte) (int, error) {
	*l = append(*l, p[max(0, len(p)-maxLastLine):]...)
	*l = (*l)[max(0, len(*l)-maxLastLine):]
	if i := bytes.LastIndexByte(bytes.TrimSuffix(*l, []byte("\n")), '\n'); i >= 0 {
		*l = (*l)[i+1:]
	}
	return len(p), nil
}

// RestoreOptions are the options of [Client.Restore]. Tokens says whether to restore the backup's tokens, even those
// that were revoked later; existing tokens are never changed. If it is nil, tokens are restored only if the cluster has
// never had one. Check [api.Imported].Tokens for the outcome.
type RestoreOptions struct {
	Tokens *bool
	// AllowAnonymous allows the restore even if the backup's cluster required authentication and this one will not.
	AllowAnonymous bool
	// Awaited makes the restore fail with [api.CodePreconditionFailed] unless the cluster is waiting for one.
	Awaited bool
}

// Restore writes the keys of a backup, with their remaining TTLs, and raises the revision of the
// store above that of the backup. Keys that are not in the backup are not changed. After an error,
// restore the entire backup again; [api.Error].Applied has what was already written. o may be nil.
//
// A cluster that is waiting for a restore opens with exactly the keys and tokens of this backup. It first lets
// the lost cluster's locks expire, which can take a minute. With Awaited, that time is added to Options.Timeout,
// but a deadline of ctx must allow for it.
func (c *Client) Restore(ctx context.Context, backup io.Reader, o *RestoreOptions) (done api.Imported, err error) {
	if len(c.endpoints) > 1 { // the backup can be sent only once
		if _, err := c.AwaitsRestore(ctx); err != nil {
			return done, err
		}
	}
	path := "/v1/kv?restore=true"
	if o != nil && o.Tokens != nil {
		path += "&tokens=" + strconv.FormatBool(*o.Tokens)
	}
	if o != nil && o.AllowAnonymous {
		path += "&allow_anonymous=true"
	}
	if o != nil && o.Awaited {
		path += "&awaited=true"
	}
	err = c.Do(ctx, http.MethodPost, path, backup, &done)
	return done, err
}

// AwaitsRestore reports whether the cluster refuses clients until a restore has finished (see --await-restore). It
// needs no credentials. The next request goes to the member that has responded.
func (c *Client) AwaitsRestore(ctx context.Context) (bool, error) {
	r := request{
		method:       http.MethodGet,
		path:         "/v1/kv",
		query:        "limit=1",
		repeatable:   true,
		finalCode:    api.CodeAwaitingRestore,
		readResponse: decode(nil),
	}
	err := c.send(ctx, &r)
	if errors.Is(err, api.CodeAwaitingRestore) {
		return true, nil
	}
	if IsTemporary(err) {
		return false, err
	}
	return false, nil // any other error, such as a missing right, comes from an open cluster
}
