package backup

// This file writes extra backups, so that a total loss costs about a minute of changes. An extra backup follows a change
// of a token, or of a key without a lease. The cluster's next backup in the same place replaces it, and it has no effect
// on when regular backups are written or deleted.

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/data/history"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
)

// extraBytesPerDay limits the extra backups of a whole cluster. It allows 1 MiB a minute, and leaves a margin to the
// documented 1.5 GiB for changes of size.
const extraBytesPerDay = 24 * 60 << 20

// extras is what a member remembers between its checks.
type extras struct {
	attempt file // the latest extra backup that this process has begun; a failed upload counts against the limit, too
	tokens  tokenAge
	// Only keys with leases have changed between these two revisions, so that part of the history is read only once.
	leasedFrom, leasedTo int64
}

// never is the time until an extra backup that only a change can make due.
const never = time.Duration(math.MaxInt64)

// followChanges writes an extra backup if one is due, and returns how long the next check can wait if nothing changes.
// It uses the listing of the preceding check.
func (s *Schedule) followChanges(ctx context.Context) time.Duration {
	files := s.datedBackups()
	if len(files) == 0 { // a regular backup is due, or the check has failed, which the status shows
		return never
	}
	if !s.mayWriteExtras(ctx) {
		s.reportExtra(nil)
		return never
	}

	newest := files[len(files)-1]
	data := s.Store.Summary()
	changed, err := s.hasChanged(ctx, newest, data) // also on a follower, which may become the leader
	if err != nil {
		s.Log.Debug("could not look for changes to back up; will retry", zap.Error(err)) // the status shows the cause
		return interval
	}
	if !changed || !s.isWriter(files) || data.Keys == 0 {
		s.reportExtra(nil)
		return never
	}

	// If members have written at the same time, as after a change of leader, the pause covers all their extra backups.
	bytes := max(data.Bytes, newest.Bytes, totalBytes(filter(files, file.isExtra)))
	shares := s.countShares(files)
	attempt := s.extras.attempt
	left := max(extraPause(shares*bytes)-time.Since(newest.Time), extraPause(shares*attempt.Bytes)-time.Since(attempt.Time))
	if left > 0 {
		return left
	}
	err = s.writeExtra(ctx, data)
	if ctx.Err() == nil && !errors.Is(err, ErrEmpty) {
		s.reportExtra(err)
	}
	return interval
}

// datedBackups returns the cluster's backups at the last check. It omits those from a clock that was ahead: their age is
// unknown, so they must not postpone the next one.
func (s *Schedule) datedBackups() []file {
	return filter(s.listed, func(f file) bool { return time.Until(f.Time) < interval })
}

// extraPause returns the time between extra backups of this size. It divides a day into a whole number of pauses, because
// one backup more would exceed the limit by far if it is large.
func extraPause(bytes int64) time.Duration {
	perDay := extraBytesPerDay / max(bytes, 1)
	if perDay == 0 {
		return 100 * 365 * 24 * time.Hour
	}
	return max(24*time.Hour/time.Duration(perDay), interval)
}

// isWriter reports whether this member is responsible for the extra backups in Dir. files are the cluster's backups there.
//
// If the leader uses Dir, no other member writes there, and its successor sees when it has done so. A member with
// another place keeps that one up to date, because nobody knows which place will outlast a loss.
func (s *Schedule) isWriter(files []file) bool {
	leader := s.Store.Leader()
	return leader == s.Member || (leader != 0 && !hasBackupBy(files, leader))
}

// countShares returns among how many members the limit is divided. files are the cluster's backups in Dir.
func (s *Schedule) countShares(files []file) int64 {
	members := s.Store.Table().IDs()
	if slices.ContainsFunc(members, func(id uint64) bool { return !hasBackupBy(files, id) }) {
		return int64(len(members))
	}
	return 1
}

func hasBackupBy(files []file, member uint64) bool {
	return slices.ContainsFunc(files, func(f file) bool { return f.member == member })
}

// hasChanged reports whether a token, or a key without a lease, may have changed since a backup.
func (s *Schedule) hasChanged(ctx context.Context, since file, data replica.Summary) (bool, error) {
	if s.lacksTokens(since, data) {
		return true, nil
	}
	x := &s.extras
	if x.leasedFrom != since.Revision {
		x.leasedFrom = since.Revision
		x.leasedTo = since.Revision
	}
	if data.Revision <= x.leasedTo {
		return false, nil
	}

	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	h, err := s.Store.History(ctx, frontend.ReadOptions{Consistency: frontend.Stale, ShowHidden: true})
	if err != nil {
		return false, err
	}
	changed := h.Compacted() > x.leasedTo
	h.Events(x.leasedTo+1, func(e history.Event) bool {
		changed = changed || (!e.Deleted && e.Entry.Lease == 0) || (e.Prev.Exists() && e.Prev.Lease == 0)
		return !changed
	})
	if !changed {
		x.leasedTo = h.Revision()
	}
	return changed, nil
}

// writeExtra writes an extra backup, and then deletes the previous one. data must be from before the call.
func (s *Schedule) writeExtra(ctx context.Context, data replica.Summary) error {
	f, err := s.write(ctx, file{number: nextNumber(filter(s.listed, file.isRegular)), extra: true}, s.Secrets())
	s.extras.attempt = f
	if err != nil {
		return err
	}
	f.Time = f.Time.UTC().Truncate(time.Second) // as in its name
	s.noteTokens(data, f.Time)
	s.lastExtra.Store(f.Backup)
	s.Log.Debug("extra backup written", zap.String("file", f.Name))
	s.prune(ctx, s.listed, f)
	return nil
}
