package restore

import (
	"errors"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/importer"
)

// closedCluster is the destination if the cluster serves no clients until a restore opens it; see
// kv.State.AwaitsRestore. Several restores may be running, and only the one that began last takes effect.
type closedCluster struct {
	request   *frontend.Request
	keys      *importer.Import
	tokens    *tokenSet
	revisions *revisionFloor
	begun     bool
}

// newClosedCluster marks all later commands of keys.Target as part of this restore, so that they fail once another
// restore has superseded it.
func newClosedCluster(keys *importer.Import, tokens *tokenSet, revisions *revisionFloor) *closedCluster {
	request := keys.Target.Request
	execute := keys.Target.Execute
	keys.Target.Execute = func(command kv.Command) (kv.Result, error) {
		command.Restore = keys.Series
		res, err := execute(command)
		if errors.Is(err, errs.Unauthenticated) && request.Access.IsOpen() { // the other restore has enabled authentication
			return res, errs.RestoreSuperseded
		}
		return res, err
	}
	return &closedCluster{request: request, keys: keys, tokens: tokens, revisions: revisions}
}

// acceptProtected leaves the check to finish, which can count the backup's tokens. Nobody can read the keys before
// that.
func (c *closedCluster) acceptProtected() error { return nil }

// begin supersedes all earlier restores.
func (c *closedCluster) begin() error {
	if c.begun {
		return nil
	}
	c.begun = true
	_, err := c.keys.Target.Propose(kv.Command{Op: kv.OpBeginRestore})
	return err
}

// finish creates the tokens and opens the cluster.
func (c *closedCluster) finish(written int64) error {
	command := kv.Command{
		Op:    kv.OpFinishRestore,
		Saved: c.tokens.saved,
		By:    c.request.Token.Principal,
		Wall:  time.Now().UnixMilli(),
	}
	if err := c.checkMayOpen(&command); err != nil {
		return err
	}
	if err := c.waitUntilSafe(written); err != nil {
		return err
	}
	command.Wall = time.Now().UnixMilli()
	if _, err := c.keys.Target.Propose(command); err != nil {
		return c.keys.Stopped(err)
	}
	return nil
}

// checkMayOpen keeps the cluster closed if applications would lack their tokens after the command, or if everyone could
// read protected keys.
func (c *closedCluster) checkMayOpen(command *kv.Command) error {
	opened, preview := kv.PreviewFinish(command)
	isExposed := c.keys.IsProtected() && !backupfile.ProtectsKeys(opened, c.request.Access.AlwaysAuthenticates())

	switch {
	case c.tokens.needsClientPort():
		return tokensRefused(needClientPort)
	case preview.Refused == kv.RefusedLastToken:
		return tokensRefused(needSecret)
	case isExposed && !c.keys.Options.AllowAnonymous:
		const hint = "restore the backup with its tokens, or restart the members with --secret-file; " +
			"to serve the keys to everyone, add "
		return &errs.Error{
			Err:         errs.BadRequest,
			Detail:      staysClosed + errs.Unprotected.Error(),
			Hint:        hint + "allow_anonymous=true",
			CommandHint: hint + "--allow-anonymous",
		}
	}
	return nil
}

const staysClosed = "the cluster stays closed, because "

func tokensRefused(why string) error {
	const hint = "fix this and restore again; to open the cluster without the tokens, "
	return &errs.Error{
		Err:         errs.BadRequest,
		Detail:      staysClosed + "the tokens cannot be restored: " + why,
		Hint:        hint + "set the option tokens to false",
		CommandHint: hint + "add --tokens=false",
	}
}

// waitUntilSafe keeps the cluster closed until old locks have expired; see frontend.RestoreWait. A fast restore must
// also wait until the counter of kv.SkipTo has caught up with its revisions. No timeout counts this wait, because even
// the longest one that a client may choose would hardly cover it.
func (c *closedCluster) waitUntilSafe(written int64) error {
	locksEnd := c.request.Access.Started.Add(frontend.RestoreWait())
	d := max(time.Until(locksEnd), time.Until(c.revisions.caughtUp(written)))
	if d <= 0 {
		return nil
	}
	c.request.Deadline = c.request.Deadline.Add(d)
	if wait.Sleep(c.request.Context, d) != nil { // the member is stopping, or the client has left
		return c.keys.Stopped(errs.Stopping)
	}
	return nil
}
