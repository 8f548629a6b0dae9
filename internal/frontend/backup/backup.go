// Package backup writes backups of a member's data to a directory or a bucket at regular intervals, and deletes the
// oldest ones. Each file is an export as returned by GET /v1/kv, optionally encrypted with age. An Opener reads them.
//
//	s := backup.Schedule{Dir: dir, Every: 24 * time.Hour, Keep: 7, Cluster: id, Member: 3, Write: write, …}
//	s.Run(ctx)
//
// An older backup is deleted only when the new one is on disk and has been verified. Members and clusters can share a
// directory, because each deletes only its own files.
//
// Clocks can be wrong, so they determine only when the first backup after a start is due. The age of a backup relative
// to others is determined by the number in its file name.
package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/wait"
	"pontoon/internal/replication/storage"
)

// interval is the time between checks of the newest backup, and the time until a failed backup is retried. It is also
// how long to wait after a start for the clock to be set, because some machines have no clock that runs while they are
// off.
const interval = time.Minute

// Schedule defines what to back up, where and how often.
type Schedule struct {
	Dir             string
	Every           time.Duration
	Keep            int                                          // number of files to keep; at least 1
	Cluster, Member uint64                                       // part of the file names
	Write           func(ctx context.Context, w io.Writer) error // writes an export of one revision
	Limit           func(*os.File) io.Writer                     // returns a writer that fails before the disk is too full
	Recipients      []string                                     // public keys to encrypt backups for, if any
	Staging         string                                       // directory for a backup until it is uploaded
	Log             *zap.Logger

	last     atomic.Pointer[time.Time] // see Last; nil if there is no backup
	failures atomic.Int64

	// The result of the last check, which Run owns. verified is the newest complete backup; it is read again only when
	// it has changed. damaged has the names of newer ones that are incomplete, although they can be read.
	verified struct {
		file
		info fs.FileInfo
	}
	damaged map[string]bool
}

// Last returns when the newest complete backup was started, or Unix time 0 if there is none. If this process wrote the
// backup, later changes of the clock are taken into account.
func (s *Schedule) Last() time.Time {
	began := s.last.Load()
	if began == nil {
		return time.Unix(0, 0)
	}
	now := time.Now()
	return now.Add(-now.Sub(*began)) // Sub uses the monotonic clock, if began has it
}

// Failures returns how many attempts to write a backup have failed.
func (s *Schedule) Failures() int64 { return s.failures.Load() }

// Run creates backups until ctx is done. Restarts of the member do not change the schedule.
func (s *Schedule) Run(ctx context.Context) {
	started := time.Now()
	var pausedUntil time.Time
	for ctx.Err() == nil {
		untilDue := s.untilDue(ctx, time.Since(started))
		if left := max(untilDue, time.Until(pausedUntil)); left > 0 {
			wait.Sleep(ctx, min(left, interval))
			continue
		}

		err := s.runOnce(ctx)
		delay := min(interval, s.Every)
		pausedUntil = time.Now().Add(delay)
		if err != nil && !errors.Is(err, ErrEmpty) && ctx.Err() == nil {
			s.failures.Add(1)
			s.Log.Error("backup failed; will retry", zap.String("dir", s.Dir), zap.Duration("in", delay), zap.Error(err))
		}
	}
}

// untilDue looks for the newest complete backup, and returns how long to wait before writing the next one.
func (s *Schedule) untilDue(ctx context.Context, running time.Duration) time.Duration {
	own, _, err := s.files(ctx)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && ctx.Err() == nil {
		s.Log.Warn("could not list the backups", zap.String("dir", s.Dir), zap.Error(err))
		if last := s.last.Load(); last != nil && InBucket(s.Dir) {
			return s.Every - time.Since(*last) // an extra backup after each outage would displace the older ones
		}
	}

	var newest *time.Time
	var unusable, wrongClock bool
	s.damaged = map[string]bool{}
	for i := len(own) - 1; i >= 0 && newest == nil; i-- {
		f := own[i]
		if f.name == s.verified.name {
			f = s.verified.file
		}
		switch {
		case time.Since(f.began) < 0:
			// The clock was ahead when this backup was written, or it is behind now. In both cases, the age of the
			// backup is unknown, so it must not postpone the next one.
			wrongClock = true
		case !s.verify(ctx, f):
			unusable = true
		default:
			newest = &f.began
		}
	}
	if unusable && ctx.Err() != nil { // verification was interrupted, so nothing is known
		return interval
	}
	s.last.Store(newest)

	switch {
	case unusable:
		return 0
	case wrongClock:
		return min(interval, s.Every) - running
	case newest == nil:
		return 0
	}
	return s.Every - time.Since(*newest)
}

// verify reports whether a backup exists and is complete. An object in a bucket is downloaded only once. A member
// cannot read an encrypted file, so it relies on the check before the file got its name, unless the file changes.
func (s *Schedule) verify(ctx context.Context, f file) bool {
	path := join(s.Dir, f.name)
	info := s.verified.info
	var err error
	switch {
	case !InBucket(path):
		info, err = s.verifyOnDisk(ctx, f.name)
	case f.name != s.verified.name:
		err = checkUpload(ctx, path)
	}
	if err != nil && ctx.Err() != nil { // the member is stopping, so err says nothing about the backup
		return false
	}
	if err != nil {
		s.Log.Warn("a backup cannot be used", zap.String("file", path), zap.Error(err))
		_, unreadable := errors.AsType[*fs.PathError](err)
		s.damaged[f.name] = !unreadable
		return false
	}
	s.verified.file = f
	s.verified.info = info
	return true
}

// verifyOnDisk reads a backup in a directory, unless it has already been verified and has not changed since.
func (s *Schedule) verifyOnDisk(ctx context.Context, name string) (fs.FileInfo, error) {
	path := join(s.Dir, name)
	info, err := os.Lstat(path)
	if err != nil {
		return nil, err
	}
	known := name == s.verified.name
	if known && unchanged(s.verified.info, info) {
		return info, nil
	}

	src, err := Opener{}.File(ctx, path)
	if errors.Is(err, errIdentity) && !known {
		return info, nil // it was checked before it got its name
	}
	if err != nil {
		return nil, err
	}
	return info, src.Close()
}

// unchanged reports whether before and after describe the same file, with the same size and modification time.
func unchanged(before, after fs.FileInfo) bool {
	return os.SameFile(before, after) && before.Size() == after.Size() && before.ModTime().Equal(after.ModTime())
}

// stage creates the file that the next backup is written to.
func (s *Schedule) stage(ctx context.Context) (*os.File, error) {
	if InBucket(s.Dir) {
		return Stage(s.Staging)
	}
	if err := os.Mkdir(s.Dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	if err := storage.SyncName(filepath.Clean(s.Dir)); err != nil { // an earlier process may have created it
		return nil, err
	}
	// Only this process uses the name of the temporary file. If the file exists, it is left over from an interrupted
	// backup, or another user has created it in order to read the new backup.
	part := filepath.Join(s.Dir, "pontoon-backup"+s.owner()+".part")
	if err := remove(ctx, part); err != nil {
		return nil, err
	}
	return os.OpenFile(part, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600) // it contains all values
}

// runOnce writes a backup, then deletes damaged ones and the oldest ones beyond Keep. If the store is empty, it does
// neither, and returns ErrEmpty.
func (s *Schedule) runOnce(ctx context.Context) error {
	began := time.Now()
	older, next, err := s.files(ctx)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	temp, err := s.stage(ctx)
	if err != nil {
		return err
	}
	f := file{name: s.name(next, began), began: began}
	path := join(s.Dir, f.name)
	end, err := Save(ctx, temp, s.Limit(temp), path, Content{Write: s.Write, Recipients: s.Recipients, NeedKeys: true})
	if errors.Is(err, ErrEmpty) {
		return err
	}
	if err != nil {
		return errors.Join(err, remove(ctx, path)) // it was not checked, or its name could not be synced
	}

	s.verified.file = f
	if !InBucket(path) {
		s.verified.info, err = os.Lstat(path)
		if err != nil {
			return err
		}
	}
	s.last.Store(&began)
	s.Log.Info("backup written",
		zap.String("file", path),
		zap.Int64("keys", end.Items),
		zap.Int64("revision", end.Revision),
		zap.Duration("took", time.Since(began)))

	s.prune(ctx, older)
	return nil
}

// prune deletes older backups, damaged ones first, until Keep remain together with the new one.
func (s *Schedule) prune(ctx context.Context, older []file) {
	for len(older) >= s.Keep {
		i := slices.IndexFunc(older, func(f file) bool { return s.damaged[f.name] })
		i = max(i, 0) // the oldest one, if none is damaged
		if err := remove(ctx, join(s.Dir, older[i].name)); err != nil {
			s.Log.Warn("could not delete an old backup", zap.Error(err))
		}
		older = slices.Delete(older, i, i+1)
	}
}

// file is a backup of this member. Its name is
//
//	pontoon-backup-NUMBER-TIME-CLUSTER-MEMBER.ndjson
//
// where NUMBER is higher than that of every backup that was already in the directory. So names sort in the order in
// which the backups were written. Files with other names are never deleted.
type file struct {
	name  string
	began time.Time // has a monotonic time if this process wrote it
}

const (
	stamp     = "20060102T150405Z" // layout of TIME
	maxNumber = 99_999_999
)

var nameParts = regexp.MustCompile(`^pontoon-backup-(\d{8})-(\w+)(-[0-9a-f]{16}-\d+)\.ndjson$`)

func (s *Schedule) name(number int, began time.Time) string {
	return fmt.Sprintf("pontoon-backup-%08d-%s%s.ndjson", number, began.UTC().Format(stamp), s.owner())
}

// owner returns the part of a file name that identifies the backup's owner.
func (s *Schedule) owner() string { return fmt.Sprintf("-%016x-%d", s.Cluster, s.Member) }

// files returns the backups of this member, oldest first, and the number for the next one.
func (s *Schedule) files(ctx context.Context) (own []file, next int, err error) {
	all, err := listFiles(ctx, s.Dir)
	for _, name := range all {
		parts := nameParts.FindStringSubmatch(name)
		if parts == nil {
			continue
		}
		number, _ := strconv.Atoi(parts[1]) // eight digits
		next = max(next, number)
		if parts[3] == s.owner() {
			began, _ := time.Parse(stamp, parts[2]) // if invalid, the backup counts as very old
			own = append(own, file{name: name, began: began})
		}
	}
	return own, min(next+1, maxNumber), err
}
