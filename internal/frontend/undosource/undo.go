// Package undosource decides where an undo finds the old versions of its keys. Package undo compares them with the store.
//
//	the request has    the versions are those                if the history is too short, those in the newest backup
//	restore=true       in its body, which is a backup
//	revision or at     at that moment                        from before that moment
//	change             before that change                    from before that change (never for a range)
//	none of these      before the change that lookUp finds   none; the plan only suggests a backup
package undosource

import (
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend"
)

// Finder finds the base and the source for one request, and records its choice in the plan.
type Finder struct {
	undo.Undo
	Query

	Request *frontend.Request
	Store   frontend.Store
	Backups frontend.Backups // nil if scheduled backups are turned off
	Log     *zap.Logger
	// Changes returns the changes in a history that the request selects and that the client may read.
	Changes func(history.History) (*undo.Log, error)
	// StopCollecting is like Stop, but also fails if memory is low. An undo that is being applied waits instead.
	StopCollecting func() error

	skippedUnauthenticated bool // findBackup has passed over a backup that is not authenticated
}

// Query is what a client asks for. At most one of Body, Revision, At and Change is set.
type Query struct {
	Keys    undo.Selection // empty if the request selects all keys of a change
	OnlyKey string         // set if Keys is a single key

	Body     undo.Source
	Revision int64
	At       time.Time
	Change   undo.Range

	BaseRevision int64 // of a plan that the user has confirmed; zero means the current revision
	HasTimeout   bool  // the client has chosen the request's deadline
}

// Prepare sets the base, and returns the source. Neither keeps the history in memory.
func (u *Finder) Prepare() (undo.Source, error) {
	clone, err := u.Request.Clone(u.Store, frontend.ReadOptions{ShowHidden: u.Request.SeesHidden()})
	if err != nil {
		return nil, err
	}
	state := clone.State()
	base, err := u.view(state, u.BaseRevision)
	if err != nil {
		return nil, err
	}
	u.Base = base.WithoutHistory()
	if u.IfUnchanged {
		latest, err := u.view(state, 0)
		if err != nil {
			return nil, err
		}
		u.Latest = latest.WithoutHistory()
	}

	switch {
	case u.Body != nil:
		return u.complete(u.Body), nil
	case u.Revision != 0 || !u.At.IsZero():
		return u.fromMoment(state)
	case u.Change.First != 0:
		return u.fromChange(state.History())
	}
	return u.lookUp(state)
}

func (u *Finder) warn(format string, args ...any) {
	u.Plan.Warnings = append(u.Plan.Warnings, fmt.Sprintf(format, args...))
}

func badRequest(detail string) error {
	return &errs.Error{Err: errs.BadRequest, Detail: detail}
}

// view returns the store at a revision, or at the current one if revision is 0.
func (u *Finder) view(state *kv.State, revision int64) (*kv.View, error) {
	v, err := state.View(revision)
	if errors.Is(err, kv.ErrCompacted) {
		failure := BeyondHistory(state.History())
		failure.Hint = "make a new plan" // only the base can be too old; other revisions have been checked
		return nil, failure
	}
	if err != nil {
		return nil, futureRevision(revision, state.Revision())
	}
	return v, v.Prepare(u.StopCollecting)
}

func futureRevision(revision, current int64) error {
	return fmt.Errorf("%w: revision %d, the store is at %d", errs.FutureRevision, revision, current)
}

// complete adds the keys that the undo deletes to a source that has all selected keys of one moment.
func (u *Finder) complete(source undo.Source) undo.Source {
	if !u.Delete {
		return source
	}
	return source.WithAbsent(u.Base, u.Keys)
}

// fromMoment returns the keys at the revision or time in the request.
func (u *Finder) fromMoment(state *kv.State) (undo.Source, error) {
	h := state.History()
	revision := u.Revision
	at := u.At
	if !at.IsZero() {
		revision = h.RevisionAt(at)
	}

	inHistory := revision > 0 && revision >= h.Compacted()
	switch {
	case !inHistory && at.IsZero():
		return u.fromBackupAtRevision(h, revision)
	case !inHistory:
		isEarlier := func(b api.Backup) bool { return b.Time.Unix() < at.Unix() }
		return u.fromBackup(h, api.Fallback{LostUntil: at}, isEarlier)
	}

	old, err := u.view(state, revision)
	if err != nil {
		return nil, err
	}
	u.Plan.Revision = revision
	u.Plan.Time = h.Time(revision)
	return u.complete(undo.FromView(old, u.Keys)).Changed(old, u.Base, u.StopCollecting)
}

// fromChange returns the keys before the change in the request.
func (u *Finder) fromChange(h history.History) (undo.Source, error) {
	change := u.Change
	switch {
	case change.Last > h.Revision():
		return nil, futureRevision(change.Last, h.Revision())
	case change.First > h.Compacted():
		log, err := u.Changes(h)
		if err != nil {
			return nil, err
		}
		return u.before(log, change)
	case len(u.Keys) > 0 && u.BaseRevision == 0 && change.First == change.Last:
		// A range never falls back to a backup, because its selection can be far wider than its changes, as in the
		// reversal of an undo.
		if err := u.Request.CheckRead(u.Keys.Spans()...); err != nil {
			return nil, err
		}
		return u.fromBackupAtRevision(h, change.First-1)
	}
	failure := BeyondHistory(h)
	failure.Hint = fmt.Sprintf("the keys of this change are no longer known; to get missing keys from a backup, "+
		"select them by prefix: pontoon undo --prefix P --revision %d", max(change.First-1, 1))
	return nil, failure
}

// before returns the keys of a log as they were before a range of revisions that is in the history.
func (u *Finder) before(log *undo.Log, change undo.Range) (source undo.Source, err error) {
	u.Plan.Revision = change.First - 1
	u.Plan.Time = log.History.Time(u.Plan.Revision)
	u.Plan.Change, source, err = log.Before(change)
	if u.Apply != nil { // it reads the change again, and does not affect the plan
		u.Together = log.BelongsTogether(u.Plan.Change)
	}
	if u.Plan.Change != nil && log.MayStartEarlier(u.Plan.Change) {
		u.warn("The history may have dropped the beginning of this change. " +
			"To get those keys from a backup, use pontoon undo --prefix P --to TIME, with an earlier time.")
	}
	return source, err
}

// lookUp finds the change to undo for a request that selects only keys. It never guesses.
func (u *Finder) lookUp(state *kv.State) (undo.Source, error) {
	log, err := u.Changes(state.History())
	if err != nil {
		return nil, err
	}
	if u.OnlyKey != "" {
		revision, created, err := log.LatestChange(u.Base.Revision())
		if err != nil {
			return nil, err
		}
		if revision > 0 {
			return u.beforeLatestChange(log, revision, created)
		}
	}
	return u.fromCandidates(state, log)
}

// beforeLatestChange returns a single key before its latest change. If that change created the key, the user may not
// know it, so the key is deleted only with delete=true.
func (u *Finder) beforeLatestChange(log *undo.Log, revision int64, created bool) (undo.Source, error) {
	source, err := u.before(log, undo.Range{First: revision, Last: revision})
	if err != nil || !created || u.Delete {
		return source, err
	}
	u.Overwrite = false // it would delete the key too
	missing := undo.Version{Key: u.OnlyKey}
	return func(visit func(*undo.Version) error) error { return visit(&missing) }, nil
}

// fromCandidates returns the keys before a candidate delete if the choice is unambiguous. Otherwise, the plan only
// lists the candidates or, if there are none, suggests a backup.
func (u *Finder) fromCandidates(state *kv.State, log *undo.Log) (undo.Source, error) {
	found, err := log.Candidates(u.Base)
	if err != nil {
		return nil, err
	}
	u.Plan.Revision = u.Base.Revision()
	if h := state.History(); h.Compacted() > 0 {
		if found.Count == 0 {
			source, err := u.suggestBackup(h)
			if !errors.Is(err, errNoBackup) {
				return source, err
			}
		}
		u.warnOfOlderChanges(h)
	}

	switch {
	case found.Count == 0:
		return found.Leased, nil
	case found.Certain:
		return u.before(found.Log, found.Range)
	case u.Apply != nil:
		return nil, badRequest("cannot tell which change to undo; choose one of the candidates that GET /v1/undo lists")
	}
	u.Plan.Candidates = found.Shown
	u.Plan.CandidateCount = found.Count
	return noKeys, nil
}

// noKeys is the source of a plan that only says what the user can choose.
func noKeys(func(*undo.Version) error) error { return nil }

func (u *Finder) warnOfOlderChanges(h history.History) {
	start := fmt.Sprint("revision ", h.Compacted()+1)
	if t := h.FirstTime(); !t.IsZero() {
		start += " (" + t.Format(time.RFC3339) + ")"
	}
	u.warn("The history begins at %s. To look for earlier deletes in the backups, "+
		"use pontoon undo --prefix P --to TIME, with a time before the delete.", start)
}

// BeyondHistory returns the error for a time or revision that is older than the history.
func BeyondHistory(h history.History) *errs.Error {
	detail := fmt.Sprintf("the history only reaches back to revision %d", h.Compacted())
	if h.Compacted() == 0 {
		detail = "the history reaches back to the empty store at revision 1"
	}
	if t := h.FirstTime(); !t.IsZero() {
		detail += ", and its timestamps to " + t.Add(time.Second).Format(time.RFC3339)
	}
	return &errs.Error{
		Err:    &errs.CompactedError{Compact: h.Compacted()},
		Detail: detail,
		Hint:   "choose a later moment; to bring back older keys from a backup, use pontoon undo",
	}
}
