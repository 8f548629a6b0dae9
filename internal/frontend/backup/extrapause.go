package backup

// This file decides when extra backups are paused. Each check derives the reason again, so the status shows it for as
// long as it applies, also after a restart.

import (
	"context"
	"errors"
)

// The values of api.BackupStatus.ExtraPaused.
const (
	pausedForDeletion = "old ones cannot be deleted: allow the member to delete them, and exempt them from any retention rule"
	pausedForSpace    = "disk space is short: free some space"
	pausedForSize     = "the store is so large that they would exceed their daily limit: " +
		"to lose fewer changes with the cluster, lower PONTOON_BACKUP_EVERY"
)

// mayWriteExtras reports whether the member writes extra backups, and publishes the reason if they are paused. It uses the
// listing of the preceding check.
func (s *Schedule) mayWriteExtras(ctx context.Context) bool {
	if s.usesDefaultDir() { // it is lost with the data, so extra backups would be of no use
		s.extraPaused.Store("")
		return false
	}

	reason := ""
	switch {
	case !s.deleteSurplusExtras(ctx):
		reason = pausedForDeletion
	case s.lacksRoomForExtras():
		reason = pausedForSpace
	case s.isTooLargeForExtras():
		reason = pausedForSize
	}
	s.extraPaused.Store(reason)
	return reason == ""
}

func (s *Schedule) lacksRoomForExtras() bool { return s.atLimit.Load() || s.noRoom.Load() }

// deleteSurplusExtras deletes the oldest extra backups if there are more than the members can have written at the same
// time, and reports whether it has succeeded. Such a surplus means that earlier deletions have failed, and without a pause,
// extra backups would pile up.
//
// It leaves the others to the next backup, because the newest one may be an upload that has failed its check.
func (s *Schedule) deleteSurplusExtras(ctx context.Context) bool {
	all := filter(s.datedBackups(), file.isExtra)
	surplus := len(all) - (len(s.Store.Table().Members) + 1)
	if surplus <= 0 {
		return true
	}

	var err error
	for _, f := range all[:surplus] {
		err = errors.Join(err, remove(ctx, f.Name))
	}
	if ctx.Err() == nil {
		s.report(pruneTask, err)
	}
	return err == nil
}

// isTooLargeForExtras reports whether the daily limit allows no extra backup before the next regular one.
func (s *Schedule) isTooLargeForExtras() bool {
	files := s.datedBackups()
	if len(files) == 0 {
		return false
	}
	bytes := max(s.Store.Summary().Bytes, files[len(files)-1].Bytes)
	return extraPause(s.countShares(files)*bytes) >= max(s.Every, 2*interval)
}
