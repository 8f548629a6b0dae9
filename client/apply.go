package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"pontoon/api"
)

// ApplyOptions are the options of [Client.Apply].
type ApplyOptions struct {
	// Delete also deletes the keys under the prefix that the export lacks, unless they have a lease.
	Delete bool
	// IfRevision, unless it is zero, makes the call fail with [api.CodePreconditionFailed] if a key under the prefix
	// that has no lease was created, changed or deleted after this revision.
	IfRevision int64
	// Guard, from the result of a dry run, is an alternative to IfRevision. The call then fails unless it makes the same
	// changes as that dry run, or nothing differs because those have been made. Writes to other keys do not matter.
	Guard string
	// DryRun only returns the changes, with their values. It needs only the right to read the prefix.
	DryRun bool
	// KeysOnly omits the values from the result of a dry run.
	KeysOnly bool
	// SkipFolders treats empty keys that end in a slash as folders: those in the export are neither created nor deleted.
	SkipFolders bool
	// AllowAnonymous accepts an export from a cluster that required authentication, even if this one does not.
	AllowAnonymous bool
}

// applyBufferBytes is the size up to which an export is read before it is sent, so that it can be sent again.
const applyBufferBytes = 8 << 20

// Apply makes the keys under prefix, which must end in a slash, match an export: at one revision, or not at all. It
// writes only the keys that differ, which must fit in one transaction. It ignores the export's other keys, and those
// with a lease. It fails if one of the remaining keys has a lease in the store. o may be nil.
//
// The export can be a backup from [Client.Backup], or lines of [api.Entry] in JSON, followed by an [api.Trailer].
//
// Apply does not repeat a request whose outcome is unknown, because a later deploy may have succeeded in the meantime.
func (c *Client) Apply(ctx context.Context, prefix string, export io.Reader, o *ApplyOptions) (done api.Applied, err error) {
	if o == nil {
		o = &ApplyOptions{}
	}
	r := request{
		method:       http.MethodPost,
		path:         "/v1/apply",
		query:        o.query(prefix).Encode(),
		repeatable:   o.DryRun,
		long:         true,
		readResponse: decode(&done),
	}
	r.body, err = io.ReadAll(io.LimitReader(export, applyBufferBytes))
	if err != nil {
		return done, fmt.Errorf("could not read the export: %w", err)
	}
	if len(r.body) == applyBufferBytes {
		r.stream = io.MultiReader(bytes.NewReader(r.body), export)
		r.repeatable = false
	}

	if err := c.findAvailableMember(ctx); err != nil {
		return done, err
	}
	err = c.send(ctx, &r)
	if err == nil && o.DryRun && done.Guard == "" { // the next call would take an empty guard for none
		err = errors.New("the member has returned no guard; upgrade the members first")
	}
	return done, err
}

func (o *ApplyOptions) query(prefix string) url.Values {
	q := url.Values{"prefix": {prefix}}
	option(q, "delete", "true", o.Delete)
	option(q, "dry_run", "true", o.DryRun)
	option(q, "keys", "true", o.KeysOnly)
	option(q, "skip_folders", "true", o.SkipFolders)
	option(q, "allow_anonymous", "true", o.AllowAnonymous)
	number(q, "if_revision", o.IfRevision)
	option(q, "guard", o.Guard, o.Guard != "")
	return q
}
