package restore

import (
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/importer"
)

// revisionFloor skips the revisions and lease IDs that clients may have seen after the backup; see kv.SkipTo.
type revisionFloor struct {
	keys    *importer.Import
	began   time.Time // when it first skipped revisions
	reached int64     // zero until then
}

// raise makes new revisions and lease IDs higher than any that clients may have seen, and discards the history. Unless
// the backup is ahead of the clock, it has nothing to do for later chunks.
func (f *revisionFloor) raise() error {
	if f.reached == 0 {
		f.began = time.Now()
	}
	floor := kv.SkipTo(f.keys.Lines.Totals().Revision, f.began)
	if floor <= f.reached {
		return nil
	}

	res, err := f.keys.Target.Propose(kv.Skip(floor))
	if err != nil {
		return err
	}
	f.keys.NoteChange(res.Revision)
	f.reached = floor

	// A store that is already above the floor skips no revisions, so its history must be discarded explicitly.
	if res.Revision > floor {
		_, err := f.keys.Target.Propose(kv.Command{Op: kv.OpEraseHistory})
		return err
	}
	return nil
}

// caughtUp returns when the counter of kv.SkipTo reaches the revision of the last of the keys that were written.
func (f *revisionFloor) caughtUp(written int64) time.Time {
	return f.began.Add(time.Duration(written) * kv.RevisionInterval)
}
