package httpapi

import (
	"errors"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
)

// A restore is an import that reads a backup. It differs from other imports in these ways:
//
//   - It accepts every entry that a store can contain, whichever API created it and whatever the limits of the members
//     were. backupfile.Verify uses the same code, so a verified backup can be restored.
//   - It skips the revisions and lease IDs that clients may have seen after the backup (see kv.SkipTo).
//   - It records the backup's revocations before it writes a key (see revocations.go).
//   - It does not replace an existing key with one that has a TTL.
//   - It creates the backup's tokens, with one command, after the trailer has been verified and all keys have been
//     written. So a restore that fails leaves no tokens behind, and does not lock out the client that must repeat it.
//
// A restore that failed can be repeated from the start. It writes the same entries again.

// prepareChunk does what must precede the keys that have been read so far.
func (im *importer) prepareChunk() error {
	if im.floor == 0 && im.c.opensCluster {
		// This command supersedes all earlier restores. It is proposed only once the body has proved to be a backup, so
		// that a wrong file does not end a restore that is running.
		if _, err := im.propose(kv.Command{Op: kv.OpBeginRestore}); err != nil {
			return err
		}
	}
	if err := im.restoreRevocations(); err != nil {
		return err
	}
	return im.bumpFloor()
}

// bumpFloor makes new revisions and lease IDs higher than any that clients may have seen. Unless the backup is ahead of
// the clock, it has nothing to do for later chunks.
func (im *importer) bumpFloor() error {
	if im.floor == 0 {
		im.began = time.Now()
	}
	floor := kv.SkipTo(im.lines.Totals().Revision, im.began)
	if floor <= im.floor {
		return nil
	}

	res, err := im.propose(kv.Skip(floor))
	if err != nil {
		return err
	}
	im.done.Revision = res.Revision
	im.floor = floor

	// A store that is already above the floor skips no revisions, so its history must be discarded explicitly.
	if im.done.Revision > floor {
		_, err := im.propose(kv.Command{Op: kv.OpEraseHistory})
		return err
	}
	return nil
}

// addToken keeps the token in e for restoreTokens, or records why it is omitted.
func (im *importer) addToken(e *backupfile.Line) error {
	t, err := im.decodeWithinBudget(e)
	if err != nil {
		return err
	}
	if err := im.addRevocation(&t, e.Expired); err != nil {
		return err
	}
	declined := im.c.opt.has(optTokens) && !im.c.opt.isOn(optTokens) // tokens=false
	if declined || t.IsRevocation() {
		return nil
	}

	im.savedBytes += len(e.Value)
	if im.savedBytes > kv.MaxSavedTokenBytes {
		return errs.ExceedsMemory
	}
	if err := im.c.reserveBody(lineBytes + int(t.Size()) + len(t.Principal)); err != nil {
		return err
	}

	if reason := im.reasonToOmit(&t, e.Expired); reason != "" {
		im.tokens.Omitted = append(im.tokens.Omitted, api.OmittedToken{Name: t.Name, Reason: reason})
		return nil
	}
	im.saved = append(im.saved, t)
	im.tokens.Names = append(im.tokens.Names, t.Name)
	return nil
}

// dropUncheckedPasswords keeps this cluster from accepting passwords that the backup's cluster never did. It must follow
// the entries, because only they show whether that cluster had a secret.
func (im *importer) dropUncheckedPasswords() {
	who := im.c.req.Access
	if who.Root == nil && !who.Tokens.NeedsToken() { // users cannot log in
		return
	}
	for i := range im.saved {
		t := &im.saved[i]
		if t.PasswordNeverChecked(kv.Logins{NeedsToken: !t.Disabled, NoSecret: !im.protected}) {
			t.DropPassword()
			im.tokens.NoPassword = append(im.tokens.NoPassword, t.Name)
		}
	}
}

// reasonToOmit returns why a token must not be restored, or "". Only a client that may list the tokens learns which
// ones exist.
func (im *importer) reasonToOmit(t *kv.SavedToken, expired bool) string {
	_, exists := im.c.api.backend.Token(t.Name)
	switch {
	case expired:
		return "the token has expired"
	case exists && im.c.req.Token.Rights.Tokens:
		return "the name is in use"
	case im.givesEveryoneControl(t):
		return "everyone would get this token's rights; " +
			"to accept this, add --tokens and --allow-anonymous (tokens=true and allow_anonymous=true)"
	}
	return ""
}

// decodeWithinBudget decodes a token and counts its memory as part of the request in the meantime.
func (im *importer) decodeWithinBudget(e *backupfile.Line) (kv.SavedToken, error) {
	most := 16 * len(e.Value) // a grant of a few bytes needs 48 bytes once decoded
	if err := im.c.reserveBody(most); err != nil {
		return kv.SavedToken{}, err
	}
	t, err := im.lines.DecodeToken(e)
	if err != nil {
		return t, err
	}
	return t, im.c.resizeBody(-most)
}

// portAcceptsTokens reports whether the backup's tokens may be created through the port that received the request.
func (im *importer) portAcceptsTokens() bool { return !im.c.onEtcdPort || hasOnlyUsers(im.saved) }

// Reasons why the tokens of a backup cannot be restored.
const (
	needClientPort = "some of them are not users or roles, so they need the client port (PONTOON_LISTEN_CLIENT)"
	needSecret     = "none of them has all rights, no TTL and no quota, so the members must have --secret-file"
)

// restoreTokens creates the tokens. The keys have already been restored, so a refusal is reported in the result.
func (im *importer) restoreTokens() error {
	done := &im.tokens
	if len(im.saved) == 0 {
		return nil
	}
	if !im.portAcceptsTokens() {
		done.Skipped = needClientPort
		return nil
	}
	command := kv.Command{Op: kv.OpRestoreTokens, Saved: im.saved}
	if !im.c.opt.isOn(optTokens) { // by default, the command succeeds only in a store that has never had a token
		command.If.Kind = kv.CheckAbsent
	}
	res, err := im.propose(command)
	switch {
	case res.Refused == kv.RefusedCondition:
		done.Skipped = "the cluster has had tokens of its own, so these may have been revoked"
	case res.Refused == kv.RefusedLastToken:
		done.Skipped = needSecret
	case errors.Is(err, errs.Forbidden):
		done.Skipped = "the token " + im.c.req.Token.Name + " may not restore tokens"
	case errors.Is(err, errs.TooManyTokens):
		done.Skipped = "the cluster would have too many tokens"
	case err != nil:
		return im.stopped(im.lines.LineNumber(), err)
	}
	return nil
}

// restoreHint returns the hint for a restore that failed with p.
func restoreHint(p *api.Error) string {
	switch p.Code {
	case api.CodeIncomplete, api.CodeBadRequest, api.CodeTooLarge, api.CodeKeyTooLong:
		return "the file is not a complete backup: restore another one; the entries before that line have been written"
	}
	if p.Outcome == api.OutcomeUnknown {
		return "send the whole backup again"
	}
	return "send the whole backup again: " + p.Hint
}
