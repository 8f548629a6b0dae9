package httpapi

import (
	"errors"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// A restore keeps the certificates revoked that were revoked in the backup's cluster. It does so even if it restores no
// tokens, because the operator is then likely to create new ones with the same names.

const (
	maxChunkRevocations = 1_000
	revocationBytes     = 100 // memory for a revocation, in addition to its name

	// The members of a new cluster announce their feature levels within levelWait, unless one of them is down.
	levelWait         = 3 * time.Second
	levelPollInterval = 100 * time.Millisecond
)

// revocation says that the certificates for a name are invalid if they were issued up to the later of two times. Both
// are in Unix milliseconds, or 0.
type revocation struct {
	name    string
	revoked int64 // as the backup records it
	expired int64 // when the backup's token has expired, unless its TTL was restarted after the backup
}

// addRevocation keeps the revocation that a token line implies, if any, for restoreRevocations.
func (im *importer) addRevocation(t *kv.SavedToken, expired bool) error {
	r := revocation{name: t.Name, revoked: t.Revoked}
	if expired {
		r.expired = t.Expires
	}
	if max(r.revoked, r.expired) <= 0 || kv.CheckTokenName(t.Name) != nil {
		return nil
	}
	im.revocations = append(im.revocations, r)
	return im.c.reserveBody(revocationBytes + len(t.Name))
}

// restoreRevocations records the revocations, and reports those that it cannot record as omitted. It must precede
// restoreTokens, which can lock out the client.
func (im *importer) restoreRevocations() error {
	var pending []revocation
	for _, r := range im.revocations {
		existing, inUse := im.c.api.backend.Token(r.name)
		switch {
		case !inUse || !im.c.req.Token.Rights.Tokens: // other clients must not learn which tokens exist
			pending = append(pending, r)
		case existing.Revoked < r.revoked:
			im.omitRevocation(r, "the name is in use; to revoke them, delete the token and create it again")
		}
	}

	for len(pending) > 0 {
		chunk := pending[:min(len(pending), maxChunkRevocations)]
		switch err := im.proposeRevocations(chunk); {
		case errors.Is(err, errs.Unsupported), errors.Is(err, errs.NewCluster):
			im.omitRevocations(pending, "the cluster has not reached feature level 3; "+
				"do not use these names again, or repeat the restore when all members are running and upgraded")
			return nil
		case errors.Is(err, errs.Forbidden):
			im.omitRevocations(pending, "the token "+im.c.req.Token.Name+" may not restore tokens")
			return nil
		case err != nil:
			return im.stopped(im.lines.LineNumber(), err)
		}
		pending = pending[len(chunk):]
	}
	return nil
}

// proposeRevocations records revocations with one command.
func (im *importer) proposeRevocations(chunk []revocation) error {
	command := kv.Command{Op: kv.OpRestoreRevocations}
	for _, r := range chunk {
		command.Saved = append(command.Saved, kv.SavedRevocation(r.name, max(r.revoked, r.expired)))
	}
	for began := time.Now(); ; time.Sleep(levelPollInterval) {
		_, err := im.propose(command)
		if !errors.Is(err, errs.NewCluster) || time.Since(began) >= levelWait {
			return err
		}
	}
}

// omitRevocations reports revocations as omitted, except those that are part of a token that is to be restored.
func (im *importer) omitRevocations(omitted []revocation, why string) {
	isToken := map[string]bool{}
	for _, name := range im.tokens.Names {
		isToken[name] = true
	}
	for _, r := range omitted {
		if !isToken[r.name] {
			im.omitRevocation(r, why)
		}
	}
}

func (im *importer) omitRevocation(r revocation, why string) {
	reason := "the revocation of earlier certificates, because " + why
	im.tokens.Omitted = append(im.tokens.Omitted, api.OmittedToken{Name: r.name, Reason: reason})
}
