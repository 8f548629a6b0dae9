// Package restore writes a whole backup to a cluster. [Run] has all the steps.
//
//	restore.go      the options and the steps
//	revisions.go    skips the revisions that clients may have seen
//	revocations.go  keeps revoked certificates revoked
//	tokens.go       selects the tokens to restore
//	open.go         the first and last steps in a cluster that serves clients
//	closed.go       the same steps in a cluster that awaits a restore
package restore

import (
	"errors"
	"io"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/frontend/importer"
)

// Options select how a backup is restored.
type Options struct {
	Import importer.Options
	Tokens TokenMode

	// OnlyUsers refuses the tokens unless they are all users or roles, which etcd's API can create too.
	OnlyUsers bool

	// Awaited says that the cluster is closed until a restore is complete; see kv.State.AwaitsRestore.
	Awaited bool
}

// TokenMode says whether the backup's tokens are restored.
type TokenMode uint8

// The token modes.
const (
	TokensIfNew TokenMode = iota // only into a cluster that has never had a token
	WithTokens
	WithoutTokens
)

// destination has the steps that depend on whether the cluster serves clients during the restore.
type destination interface {
	// acceptProtected is called when the backup turns out to be from a cluster that required authentication.
	acceptProtected() error
	// begin is called before each chunk of keys, once the file has proved to be a backup.
	begin() error
	// finish is called after the last key, with the number of keys that were written. It creates the tokens.
	finish(written int64) error
}

// Run restores a backup. A restore that has failed can be repeated from the start; it writes the same entries again.
func Run(t importer.Target, backup io.Reader, o Options) (api.Imported, error) {
	// A restore accepts every entry that a store can contain, whichever API created it and whatever the limits of the
	// members were. backupfile.Verify uses the same code, so a verified backup can be restored.
	format := backupfile.Options{Limits: backupfile.StoredLimits, Backup: true, Reserve: t.Reserve}
	keys := &importer.Import{
		Target:        t,
		Options:       o.Import,
		Lines:         backupfile.NewReader(backup, format),
		Series:        importer.NewSeries(),
		KeepHeldKeys:  true, // a new lease or an old value would end a running lock or registration
		HowToContinue: howToRepeat,
	}
	revisions := &revisionFloor{keys: keys}
	revoked := &revocations{target: &keys.Target}
	tokens := newTokenSet(t, o)

	var cluster destination = &openCluster{keys: keys, tokens: tokens, options: o}
	if o.Awaited {
		cluster = newClosedCluster(keys, tokens, revisions)
	}
	keys.OnProtected = cluster.acceptProtected

	// The tokens precede the keys in a backup, but they are only collected here.
	keys.OnToken = func(l *backupfile.Line) error {
		token, err := decodeToken(keys.Lines, l, t.Reserve)
		if err != nil {
			return err
		}
		if err := revoked.add(&token, l); err != nil {
			return err
		}
		return tokens.add(&token, l)
	}

	for keys.ReadChunk() {
		// The cluster is left alone until there is a key or a valid trailer. Otherwise a wrong file would discard the
		// history, or end a restore that is running.
		if keys.ChunkHasChanges() || keys.Lines.Totals().End {
			if err := cluster.begin(); err != nil {
				return api.Imported{}, keys.ChunkFailed(err)
			}
			err := revoked.record()
			if errors.Is(err, errRevocation) && !keys.HasChangedStore() {
				return api.Imported{}, err // the backup is refused as a whole, so no line is named
			}
			if err != nil {
				return api.Imported{}, keys.ChunkFailed(err)
			}
			if err := revisions.raise(); err != nil {
				return api.Imported{}, keys.ChunkFailed(err)
			}
		}
		if err := keys.WriteChunk(); err != nil {
			return api.Imported{}, err
		}
	}
	done, err := keys.Finish()
	if err != nil {
		return api.Imported{}, err
	}

	// The tokens are created last, with one command, after the trailer has been verified. So a restore that fails
	// leaves no tokens behind, and does not lock out the client that must repeat it.
	tokens.dropUncheckedPasswords(keys.IsProtected())
	if err := cluster.finish(done.Put); err != nil {
		return api.Imported{}, err
	}
	done.Tokens = tokens.report()
	return done, nil
}

// howToRepeat returns the hint for a restore that has failed with err.
func howToRepeat(_ int64, err error, a errs.Audience) string {
	p := errs.FindFor(err, a)
	switch p.Code {
	case api.CodeIncomplete, api.CodeBadRequest, api.CodeTooLarge, api.CodeKeyTooLong:
		return "the file is not a complete backup: restore another one; the entries before that line have been written"
	}
	repeat := "send the whole backup again"
	if a == errs.Commands {
		repeat = "run the same command again"
	}
	if p.Outcome == api.OutcomeUnknown {
		return repeat
	}
	return repeat + ": " + p.Hint
}
