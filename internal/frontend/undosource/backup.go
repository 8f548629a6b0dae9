package undosource

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/shell"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend"
)

// This file chooses and reads a scheduled backup, for a moment that the history no longer has.

// suggestBackup adds a backup to the plan, or returns errNoBackup. It picks the newest backup that predates the history
// and contains a selected key that is now missing. A backup does not show why the key was deleted, so the user has to
// choose it.
func (u *Finder) suggestBackup(h history.History) (undo.Source, error) {
	isEarlier := func(b api.Backup) bool { return b.Revision < h.Compacted() }
	isMissing := func(v *undo.Version) bool {
		_, exists := u.Base.Get(v.Key)
		return !exists && !v.Leased
	}
	b, err := u.findBackup(h, isEarlier, isMissing)
	if err != nil {
		return nil, err
	}
	if u.Apply != nil {
		return nil, badRequest(fmt.Sprintf("cannot tell which change to undo; "+
			"to get the missing keys from the newest backup that has any of them, add revision=%d", b.Revision))
	}
	u.Plan.CandidateBackup = &api.CandidateBackup{Revision: b.Revision, Time: b.Time}
	return noKeys, nil
}

// fromBackupAtRevision returns the newest backup up to a revision. A request with a base applies a plan that the user
// has confirmed, so it must use the same backup as that plan.
func (u *Finder) fromBackupAtRevision(h history.History, revision int64) (undo.Source, error) {
	return u.fromBackup(h, api.Fallback{LostUntilRevision: revision}, func(b api.Backup) bool {
		return b.Revision == revision || (b.Revision < revision && u.BaseRevision == 0)
	})
}

// fromBackup returns the newest complete backup among the suitable ones. If a newer one is not authenticated, the
// request must name the revision of the older one.
func (u *Finder) fromBackup(
	h history.History, lost api.Fallback, suitable func(api.Backup) bool,
) (undo.Source, error) {
	b, err := u.findBackup(h, suitable, nil)
	if errors.Is(err, errNoBackup) {
		failure := BeyondHistory(h)
		failure.Detail += "; " + err.Error()
		if h.Hidden() > 0 && !u.Request.SeesHidden() {
			failure.Detail += fmt.Sprintf(" that this client may use: the revisions before %d were compacted or erased, "+
				"so they need the right to write all keys", h.Hidden())
		}
		if len(u.Plan.Warnings) > 0 { // they name the skipped backups
			failure.Detail += ". " + strings.Join(u.Plan.Warnings, " ")
		}
		failure.Hint = "choose a later moment (see pontoon history and pontoon backup list), ask another member, " +
			"or use a backup from elsewhere: pontoon restore BACKUP --prefix P"
		return nil, failure
	}
	if err != nil {
		return nil, err
	}
	if u.skippedUnauthenticated && b.Revision != lost.LostUntilRevision {
		failure := BeyondHistory(h)
		failure.Detail += ". " + strings.Join(u.Plan.Warnings, " ")
		const hint = "ask another member or, to use an older backup, select the moment with %s%d; that backup is %s"
		failure.Hint = fmt.Sprintf(hint, "revision=", b.Revision, u.backupName(b))
		failure.CommandHint = fmt.Sprintf(hint, "--revision ", b.Revision, u.backupName(b))
		return nil, failure
	}
	return u.useBackup(h, b, lost)
}

// useBackup records in the plan that the keys come from a backup, and returns them. The backup may be older
// than the requested moment, so keys that differ from it may be correct. It is therefore used only to recreate missing
// keys.
func (u *Finder) useBackup(h history.History, b api.Backup, lost api.Fallback) (undo.Source, error) {
	if u.Overwrite || u.Delete {
		failure := BeyondHistory(h)
		failure.Detail += "; undo uses backups only to recreate missing keys"
		const hint = checkHistoryHint + "; otherwise, omit %s, or use them with pontoon restore %s --prefix P"
		failure.Hint = fmt.Sprintf(hint, "overwrite and delete", u.backupName(b))
		failure.CommandHint = fmt.Sprintf(hint, "--overwrite and --delete", u.backupName(b))
		return nil, failure
	}
	lost.HistorySince = h.FirstTime()
	u.Plan.Backup = &lost
	u.Plan.Revision = b.Revision
	u.Plan.Time = b.Time
	return u.readBackup(b), nil
}

// checkHistoryHint is for users who are offered a backup only because they chose a moment long before the mistake.
const checkHistoryHint = "if pontoon history shows the mistake, undo that change instead"

// maxSearchTime limits how long WarnOfLaterValues delays a plan.
const maxSearchTime = 2 * time.Second

// WarnOfLaterValues warns if the history has later values than the plan's backup for any missing keys. It runs after
// the plan has been computed. A failed search only adds a warning, so it never causes the plan to fail.
func (u *Finder) WarnOfLaterValues() {
	limit := maxSearchTime
	if u.HasTimeout {
		limit = min(limit, time.Until(u.Request.Deadline)/2) // leaves time for the response
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()

	found, err := u.findLaterValues(ctx)
	switch {
	case err != nil:
		u.warn("The history search did not finish. The history may have later values than this backup; %s.", checkHistoryHint)
	case found:
		u.warn("The history has later values than this backup for some missing keys; %s.", checkHistoryHint)
	}
}

func (u *Finder) findLaterValues(ctx context.Context) (bool, error) {
	o := frontend.ReadOptions{Consistency: frontend.Stale, ShowHidden: u.Request.SeesHidden()}
	h, err := u.Store.History(ctx, o) // h is at least as new as the base
	if err != nil {
		return false, err
	}
	log, err := u.Changes(h)
	if err != nil {
		return false, err
	}
	log.Stop = ctx.Err
	return log.HasLaterValues(u.Base, u.Plan.Revision)
}

var (
	errNoBackup      = errors.New("this member has no complete backup of this cluster from before that point")
	errDamagedBackup = errors.New("the backup is damaged")
)

// findBackup returns the newest suitable backup that is complete, or errNoBackup. Unless wanted is nil, the backup must
// also have a selected key for which wanted returns true.
func (u *Finder) findBackup(
	h history.History, suitable func(api.Backup) bool, wanted func(*undo.Version) bool,
) (api.Backup, error) {
	if u.Backups == nil {
		return api.Backup{}, errNoBackup
	}
	all, err := u.Backups.List(u.Request.Context)
	if err != nil {
		return api.Backup{}, u.unreadableBackups(h, err)
	}
	if u.At.IsZero() { // a clock may have been wrong, so the times matter only if the request names one
		slices.SortStableFunc(all, func(a, b api.Backup) int { return cmp.Compare(a.Revision, b.Revision) })
	}

	for _, b := range slices.Backward(all) {
		isHidden := b.Revision < h.Hidden() && !u.Request.SeesHidden()
		if isHidden || !suitable(b) {
			continue
		}
		found := wanted == nil
		err := u.readBackup(b)(func(v *undo.Version) error {
			found = found || wanted(v)
			return nil
		})
		switch {
		case errors.Is(err, frontend.ErrNotAuthenticated):
			u.skipUnauthenticated(b, err)
		case errors.Is(err, errDamagedBackup):
			u.Log.Warn("undo skipped a damaged backup", zap.String("file", b.Name), zap.Error(err))
			u.warn("The backup of revision %d is damaged, and was skipped.", b.Revision)
		case errors.Is(err, frontend.ErrEncrypted):
			return b, u.encryptedBackup(h, b)
		case errors.Is(err, errs.ReadTimeout):
			return b, err
		case err != nil:
			return b, u.unreadableBackups(h, err)
		case found:
			return b, nil
		}
	}
	return api.Backup{}, errNoBackup
}

// mayListBackups reports whether errors may name a backup. Its name contains the total number of keys.
func (u *Finder) mayListBackups() bool { return u.Request.MayRead(record.Span{}) }

func (u *Finder) skipUnauthenticated(b api.Backup, err error) {
	u.skippedUnauthenticated = true
	u.Log.Warn("undo skipped a backup that is not authenticated", zap.String("file", b.Name), zap.Error(err))
	name := fmt.Sprintf("of revision %d", b.Revision)
	if u.mayListBackups() {
		name = b.Name
	}
	u.warn("The backup %s is not authenticated by the cluster secret and was skipped.", name)
}

func (u *Finder) unreadableBackups(h history.History, err error) error {
	u.Log.Warn("undo could not read the backups", zap.Error(err))
	reason := "see this member's log"
	if u.mayListBackups() {
		reason = err.Error()
	}
	failure := BeyondHistory(h)
	failure.Detail += "; could not read the backups: " + reason
	failure.Hint = "retry, ask another member, or use a copy of a backup: pontoon restore BACKUP --prefix P"
	return failure
}

// backupName returns the argument for pontoon restore, which is a placeholder unless the client may know the name.
func (u *Finder) backupName(b api.Backup) string {
	if u.mayListBackups() {
		return shell.Quote(b.Name)
	}
	return "BACKUP"
}

func (u *Finder) encryptedBackup(h history.History, b api.Backup) error {
	name := u.backupName(b)
	failure := BeyondHistory(h)
	failure.Detail += "; the backup of " + b.Time.Format(time.RFC3339) + " is encrypted, so this member cannot read it"
	failure.Hint = checkHistoryHint + "; otherwise, use the backup's private key, and select the same keys: " +
		"pontoon restore " + name + " --identity FILE --prefix P"
	return failure
}

// readBackup returns the selected keys in a scheduled backup.
func (u *Finder) readBackup(b api.Backup) undo.Source {
	return func(visit func(*undo.Version) error) error {
		in, err := u.Backups.Open(u.Request.Context, b)
		if err != nil {
			return err
		}
		defer in.Close()

		var stopped error
		lines := backupfile.NewReader(in, backupfile.Options{Limits: backupfile.StoredLimits, Backup: true})
		err = lines.Each(func(l backupfile.Line) error {
			stopped = u.VisitIfSelected(&l, visit)
			return stopped
		})
		if _, invalid := errors.AsType[*errs.Error](err); invalid && stopped == nil {
			// The text can quote keys that the client may not read. Without %w, it reaches only the log.
			return fmt.Errorf("%w: %v", errDamagedBackup, err)
		}
		return err
	}
}

// VisitIfSelected calls visit if a line of a backup has a selected key. A key whose lease has expired since counts as
// leased, as it does in the history. Otherwise, the plan could change between being shown and being applied.
func (u *Finder) VisitIfSelected(l *backupfile.Line, visit func(*undo.Version) error) error {
	if err := u.Stop(); err != nil {
		return err
	}
	if l.Key == "" || !u.Keys.Has(l.Key) {
		return nil
	}
	if key := record.SingleKey(l.Key); !u.Request.MayRead(key) { // unlike CheckRead, it does not remember each key
		if err := u.Request.CheckRead(key); err != nil {
			return err
		}
	}
	return visit(&undo.Version{
		Key:         l.Key,
		Value:       bytes.Clone(l.Value),
		ModRevision: l.ModRevision,
		ReplacedBy:  l.Replaces,
		Exists:      !l.Delete,
		Leased:      l.Leased() || l.Expired,
	})
}
