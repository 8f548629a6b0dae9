package httpapi

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// A restore is an import that reads a backup. It differs from other imports in three ways:
//
//   - It accepts every entry that a store can contain, whichever API created it and whatever the limits of the members
//     were. VerifyBackup uses the same code, so a verified backup can be restored.
//   - Leases keep their IDs and their remaining time.
//   - It never reuses a revision or a lease ID, although clients continued to write after the backup (see kv.SkipTo).
//
// A restore that failed can be repeated from the start. It writes the same entries again, and leaves the leases that
// exist unchanged.

// MaxStoredValue is the size of the largest value that any API accepts, with any flags.
const MaxStoredValue = 16 << 20

// storedLimits include every entry that a store can contain.
var storedLimits = entryLimits{kv.MaxKeySize, MaxStoredValue, time.Millisecond, kv.MaxTTL}

// maxBackupRevision is the highest revision in a backup that leaves enough higher ones to skip to. No cluster reaches
// it.
const maxBackupRevision = 1<<60 - 2*kv.SpareRevisions

// VerifyBackup reads a backup and checks that it is complete and can be restored. It returns the number of keys, and
// the highest revision.
func VerifyBackup(backup io.Reader) (end api.Trailer, err error) {
	r := newEntryReader(storedLimits, true)
	r.lines.src = backup
	for err == nil {
		_, err = r.next()
	}
	if _, invalid := errors.AsType[*httpError](err); invalid {
		return end, fmt.Errorf("this backup cannot be restored: %w; use another one", err)
	} else if err != io.EOF {
		return end, err
	}
	return api.Trailer{End: true, Items: r.items, Revision: r.highest}, nil
}

// prepareRestore makes the store ready for the entries of the chunk.
func (im *importer) prepareRestore() error {
	if im.highest+kv.SpareRevisions > im.floor {
		if err := im.raiseFloor(); err != nil {
			return err
		}
	}
	if im.chunk.leases {
		return im.grantChosen()
	}
	return nil
}

// raiseFloor makes new revisions and lease IDs higher than any that clients may have seen. It skips more than
// necessary, so that later chunks with slightly higher revisions do not have to raise the floor again.
func (im *importer) raiseFloor() error {
	floor := kv.SkipTo(im.highest+kv.SpareRevisions, time.Now())
	for _, command := range kv.Skip(floor, "pontoon/restore/"+rand.Text()) {
		res, err := im.propose(command)
		if err != nil && !errors.Is(err, errs.LeaseNotFound) { // the temporary lease may have expired
			return err
		}
		im.done.Revision = max(im.done.Revision, res.Revision)
	}
	im.floor = floor
	return nil
}

// grantChosen creates the leases of the chunk whose IDs are above the floor: clients have chosen these IDs, as etcd's
// API permits. A put cannot restore them, because it would raise the counter of lease IDs to the same number, or would
// be invalid. These leases start over with their full TTL.
func (im *importer) grantChosen() error {
	granted := map[int64]bool{}
	for i := range im.chunk.ops {
		o := &im.chunk.ops[i]
		if o.Lease <= min(im.floor, kv.MaxRestored) {
			continue
		}
		if o.TTL != 0 && !granted[o.Lease] {
			_, err := im.propose(kv.Command{Op: kv.OpGrant, Lease: o.Lease, TTL: o.TTL})
			if err != nil && !errors.Is(err, errs.TokenExists) { // kv.RefusedExists, for tokens and leases
				return err
			}
			granted[o.Lease] = true
		}
		o.TTL, o.Remaining = 0, 0
	}
	return nil
}

// restoreHint returns the hint for a restore that failed with p.
func restoreHint(p *api.Error) string {
	switch {
	case p.Code == api.CodeIncomplete, p.Code == api.CodeBadRequest, p.Code == api.CodeTooLarge, p.Code == api.CodeKeyTooLong:
		return "the file is not a complete backup: restore another one; the entries before that line have been written"
	case p.Outcome == api.OutcomeUnknown:
		return "send the whole backup again"
	}
	return "send the whole backup again: " + p.Hint
}
