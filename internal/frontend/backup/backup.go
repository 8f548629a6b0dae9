// Package backup writes backups of a member's data to a directory or a bucket at regular intervals, and deletes old
// ones. Each file is an export as returned by GET /v1/kv, optionally encrypted with age. An Opener reads them.
//
//	s, err := backup.NewSchedule(cfg, clusterID, store, disk, secrets, log)
//	s.Run(ctx)
//
// An older backup is deleted when the new one is on disk and has been verified (retention.go), or when the member needs
// the space (space.go). Members and clusters can share a directory, because each deletes only its own files.
// Between these regular backups, extra ones follow the changes (extra.go).
//
// Clocks can be wrong, so they determine only when the first backup after a start is due, and which backups are kept in
// addition to the newest ones. The number in the file name determines which backups are the newest (list.go).
package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/durable"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/flagname"
	"pontoon/internal/base/secret"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/backupfile"
)

// interval is the usual time between checks of the newest backup (see idlePause), and the shortest time until a failed
// backup is retried. It is also how long to wait after a start for the clock to be set, because some machines have no
// clock that runs while they are off.
const interval = time.Minute

// Schedule defines what to back up, where and how often.
type Schedule struct {
	Dir        string
	DefaultDir string // the directory for backups in the data directory, whether or not it is Dir
	Staging    string // directory on Disk for a backup until it is uploaded, and for tokenAgeFile
	Every      time.Duration
	Timeout    time.Duration // how long to wait until Store has the current data
	Keep       int           // number of the newest files to keep; at least 1
	Recipients []string      // public keys to encrypt backups for, if any
	// Secrets returns the current cluster secrets, if any. The first one signs backups, and all are trusted.
	Secrets func() []secret.Secret

	Cluster, Member uint64 // part of the file names

	Store Store
	Write func(ctx context.Context, w io.Writer) error // calls Export, except in tests
	Disk  Disk
	Names flagname.Style
	Log   *zap.Logger

	local     atomic.Bool // Dir is on Disk
	status    wait.Value[api.BackupStatus]
	last      atomic.Pointer[time.Time] // see Last; nil if there is no backup
	lastExtra wait.Value[api.Backup]    // the cluster's newest extra backup in Dir, if any
	failures  atomic.Int64

	extraPaused wait.Value[string] // see api.BackupStatus.ExtraPaused
	// These are true while a backup of that kind is due, and the latest attempt to write it has failed.
	regularFails, extraFails atomic.Bool

	// See space.go.
	measured   measurement
	unfinished atomic.Pointer[os.File] // the backup that is being written to Disk, if any
	noRoom     atomic.Bool             // the next backup does not fit on Disk
	atLimit    atomic.Bool             // see space.Plan.BackupsAtLimit
	shortened  atomic.Bool             // backups were deleted or skipped since the last one that had enough room

	// The result of the last check, which Run owns. verified is the newest complete backup; it is read again only when
	// it or the secrets have changed. damaged has the names of newer ones that can be read, but are incomplete.
	verified struct {
		file
		info    fs.FileInfo
		secrets []secret.Secret
	}
	damaged map[string]bool
	// superseded is true for the names of files that sort after the latest backup, although they existed before it.
	// They cannot make another backup due. Otherwise, one planted file with the highest number would cause a backup
	// every minute.
	superseded map[string]bool

	// Run also owns these.
	writes     backoff // after a backup that wrote data and then failed
	checks     backoff // after a check that has read an unusable backup
	listed     []file  // the cluster's backups at the last check; nil if that has failed
	inLocation int     // the number of all clusters' backups at that check
	extras     extras
}

// backoff is the pause after a failed attempt that has read or written a backup.
type backoff struct {
	pause time.Duration
	until time.Time
}

// fail starts a pause. It is twice as long as the previous one, but at most a quarter of the time between backups.
func (b *backoff) fail(every time.Duration) {
	b.pause = min(2*max(b.pause, interval), every/4)
	b.until = time.Now().Add(b.pause)
}

// Last returns when the newest regular backup was started, or Unix time 0 if there is none. If this process wrote the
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

// IsFailing reports whether a backup is due, and the latest attempt to write it has failed. Unlike the growth of Failures,
// this does not depend on the pause between attempts, which can last for hours.
func (s *Schedule) IsFailing() bool { return s.regularFails.Load() || s.extraFails.Load() }

// Status returns the result of the last check. That is at most a minute old, unless a backup is being written, the
// newest one is unusable, or an idle member has very many (idle.go).
func (s *Schedule) Status() *api.BackupStatus {
	status := s.status.Load()
	if extra := s.lastExtra.Load(); extra.Time.After(status.Latest.Time) {
		status.Latest = extra
	}
	status.Dir = s.Dir
	status.Local = s.local.Load()
	status.Shortened = s.shortened.Load()
	status.ExtraPaused = s.extraPaused.Load()
	status.Encrypted = len(s.Recipients) > 0
	return &status
}

// Run creates backups until ctx is done. Restarts of the member do not change the schedule.
func (s *Schedule) Run(ctx context.Context) {
	started := time.Now()
	var pausedUntil time.Time
	watchdog := time.AfterFunc(s.Every+hangTime, func() { s.report(writeTask, errHung) })
	defer watchdog.Stop()
	s.readTokenAge()
	s.stagger(ctx)
	for ctx.Err() == nil {
		watchdog.Reset(s.Every + hangTime)
		before := s.readSigns()
		untilDue := s.check(ctx, time.Since(started))
		if untilDue > 0 {
			s.regularFails.Store(false)
		}
		if left := max(untilDue, time.Until(pausedUntil), time.Until(s.writes.until)); left > 0 {
			if untilDue <= 0 && before.data.Keys == 0 {
				// The backup that is due needs data, whose arrival is a sign. The watchdog allows no longer wait.
				left = s.Every
			}
			next := time.Now().Add(min(left, idlePause(s.inLocation)))
			untilExtra := s.followChanges(ctx)
			s.sleepWhileIdle(ctx, before, min(time.Until(next), untilExtra))
			continue
		}

		err := s.runOnce(ctx)
		pausedUntil = time.Now().Add(min(interval, s.Every))
		if err == nil {
			s.writes = backoff{}
			s.checks = backoff{}
		}
		s.reportWrite(ctx, err)
	}
}

// check is like untilDue, but does not read unusable backups again during the pause.
func (s *Schedule) check(ctx context.Context, running time.Duration) time.Duration {
	s.listed = nil
	s.inLocation = 0
	if time.Now().Before(s.checks.until) {
		return 0
	}
	left := s.untilDue(ctx, running)
	if len(s.damaged) > 0 {
		s.checks.fail(s.Every)
	}
	return left
}

// stagger delays the schedule by this member's share of the interval, so that members that start together do not load
// all disks at the same moment. One delay is enough, because each later check and backup is timed from an earlier one.
// The first member does not wait.
func (s *Schedule) stagger(ctx context.Context) {
	table := s.Store.Table()
	index := table.Index(s.Member)
	if index <= 0 {
		return
	}
	// In the meantime, Status shows the existing backups, and whether extra ones are paused.
	s.untilDue(ctx, 0)
	s.mayWriteExtras(ctx)

	// The delay counts from the election of a leader, for which the first member's backup waits too.
	_ = s.catchUp(ctx) // runOnce reports the error if it persists
	wait.Sleep(ctx, min(interval, s.Every)*time.Duration(index)/time.Duration(len(table.Members)))
}

// untilDue looks for the newest complete backup, and returns how long to wait before writing the next one.
func (s *Schedule) untilDue(ctx context.Context, running time.Duration) time.Duration {
	s.Locate()
	inDir, err := listIfExists(ctx, s.Dir)
	if ctx.Err() != nil { // the member is stopping
		return interval
	}
	s.report(listTask, err, zap.String("dir", s.Dir))
	if err != nil {
		if last := s.last.Load(); last != nil && InBucket(s.Dir) {
			return s.Every - time.Since(*last) // an extra backup after each outage would displace the older ones
		}
	}

	s.listed = filter(inDir, s.isOfCluster)
	s.inLocation = len(inDir)
	own := filter(inDir, func(f file) bool { return s.isOwn(f) && f.isRegular() && !s.superseded[f.Name] })
	var newest *file
	var unusable, wrongClock bool
	s.damaged = map[string]bool{}
	for i := len(own) - 1; i >= 0 && newest == nil; i-- {
		f := own[i]
		if f.Name == s.verified.Name {
			f.Time = s.verified.Time
		}
		switch {
		case time.Since(f.Time) < 0:
			// The clock was ahead when this backup was written, or it is behind now. In both cases, the age of the
			// backup is unknown, so it must not postpone the next one.
			wrongClock = true
		case !s.verify(ctx, f):
			unusable = true
		default:
			newest = &f
		}
	}
	if unusable && ctx.Err() != nil { // verification was interrupted, so nothing is known
		return interval
	}
	s.publish(newest, inDir)
	if !unusable {
		s.report(verifyTask, nil)
	}

	switch {
	case unusable:
		return 0
	case wrongClock:
		return min(interval, s.Every) - running
	case newest == nil:
		return 0
	case s.hasDoubled(own):
		return min(interval, s.Every) - time.Since(newest.Time)
	}
	return s.Every - time.Since(newest.Time)
}

// Locate determines whether Dir is on the data's disk. Until then, Usage counts only DefaultDir. Locate blocks
// while Dir does not respond. Run repeats it, because a volume may be mounted at Dir later.
func (s *Schedule) Locate() { s.local.Store(!InBucket(s.Dir) && s.Disk.Contains(s.Dir)) }

// publish sets the results of Last and Status. newest is nil if this member has no complete backup.
func (s *Schedule) publish(newest *file, inDir []file) {
	var status api.BackupStatus
	usable := byTime(filter(inDir, func(f file) bool { return s.isOfCluster(f) && !s.damaged[f.Name] }))
	if len(usable) > 0 {
		status.Oldest = usable[0].Time
	}
	var last *time.Time
	if newest != nil {
		last = &newest.Time
		status.Latest = newest.Backup
		status.Latest.Time = newest.Time.UTC().Truncate(time.Second) // as in its name
	}
	var extra api.Backup
	for _, f := range filter(usable, file.isExtra) {
		extra = f.Backup
	}
	s.status.Store(status)
	s.last.Store(last)
	s.lastExtra.Store(extra)
}

// hasDoubled reports whether the store has at least twice as many keys as any of its backups. The next backup is then
// due early, because the data of a new cluster often arrives shortly after a first test key. A comparison with only the
// newest backup would cause a series of early backups after a large delete, and these would displace the good ones.
func (s *Schedule) hasDoubled(own []file) bool {
	var most int64
	for _, f := range own {
		most = max(most, f.Keys)
	}
	return most > 0 && int64(s.Store.Summary().Keys) >= 2*most
}

// verify reports whether a backup exists, is complete and, in a cluster with a secret, is authenticated. An object in a
// bucket is not checked repeatedly. A member cannot decrypt an encrypted file, so unless the file changes, the member
// relies on the check that was made before the file got its final name.
func (s *Schedule) verify(ctx context.Context, f file) bool {
	path := f.Name
	info := s.verified.info
	var err error
	switch {
	case !InBucket(path):
		info, err = s.verifyOnDisk(ctx, path)
	case path != s.verified.Name:
		err = verifyObject(ctx, path)
	}
	secrets := s.Secrets()
	if err == nil && len(secrets) > 0 && !s.wasAuthenticated(path, info, secrets) {
		_, err = f.authenticate(ctx, io.Discard, secrets)
	}
	if err != nil && ctx.Err() != nil { // the member is stopping, so err says nothing about the backup
		return false
	}
	if err != nil {
		s.report(verifyTask, err, zap.String("file", path))
		s.damaged[path] = provesDamage(err)
		return false
	}
	s.verified.file = f
	s.verified.info = info
	s.verified.secrets = secrets
	return true
}

// provesDamage reports whether an error from verify shows that nobody can restore the backup. After any other error, it
// may be intact: it may be unreachable, signed with an earlier secret, compressed, converted, or encrypted and since
// copied.
func provesDamage(err error) bool {
	if errors.Is(err, backupfile.ErrLineEnds) {
		return false
	}
	_, invalidContent := errors.AsType[*errs.Error](err)
	return invalidContent || errors.Is(err, errDiffers) || errors.Is(err, ErrEmpty)
}

// wasAuthenticated reports whether a backup has been verified with these secrets, and is not known to have changed.
func (s *Schedule) wasAuthenticated(path string, info fs.FileInfo, secrets []secret.Secret) bool {
	known := path == s.verified.Name && slices.Equal(secrets, s.verified.secrets)
	return known && (InBucket(path) || unchanged(s.verified.info, info))
}

// verifyOnDisk reads a backup in a directory, unless it has already been verified and has not changed since.
func (s *Schedule) verifyOnDisk(ctx context.Context, path string) (fs.FileInfo, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, err
	}
	known := path == s.verified.Name
	if known && unchanged(s.verified.info, info) {
		return info, nil
	}

	src, err := Opener{}.File(ctx, path)
	switch {
	case errors.Is(err, errIdentity) && !known:
		return info, nil // it was checked before it got its name
	case errors.Is(err, errIdentity) && info.Size() < s.verified.info.Size():
		return nil, fmt.Errorf("%s %w", path, errDiffers)
	case err != nil:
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
	if err := durable.SyncName(filepath.Clean(s.Dir)); err != nil { // an earlier process may have created it
		return nil, err
	}
	// Only this process uses the name of the temporary file. If the file exists, it is left over from an interrupted
	// backup, or another user has created it in order to read the new backup.
	part := filepath.Join(s.Dir, fmt.Sprintf("pontoon-backup-%016x-%d.part", s.Cluster, s.Member))
	if err := remove(ctx, part); err != nil {
		return nil, err
	}
	return os.OpenFile(part, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600) // it contains all values
}

// runOnce writes a backup, then deletes those that are no longer needed. If the store is empty or awaits a restore,
// it does neither, and returns ErrEmpty.
func (s *Schedule) runOnce(ctx context.Context) error {
	err := s.catchUp(ctx)
	data := s.Store.Summary()
	if data.Keys == 0 || data.AwaitsRestore { // also after an error, because there is nothing to lose
		return ErrEmpty
	}
	if err != nil {
		return err
	}
	inDir, err := listIfExists(ctx, s.Dir)
	if err != nil {
		return err
	}

	secrets := s.Secrets()
	f, err := s.write(ctx, file{number: nextNumber(inDir)}, secrets)
	if err != nil {
		return err
	}
	s.noteTokens(data, f.Time.Truncate(time.Second)) // as in its name
	s.verified.file = f
	s.verified.secrets = secrets
	if !InBucket(f.Name) {
		s.verified.info, err = os.Lstat(f.Name)
		if err != nil {
			return err
		}
	}
	s.last.Store(&f.Time)
	s.superseded = map[string]bool{}
	for _, earlier := range inDir {
		s.superseded[earlier.Name] = earlier.Name > f.Name
	}
	s.Log.Info("backup written",
		zap.String("file", f.Name),
		zap.Int64("keys", f.Keys),
		zap.Int64("revision", f.Revision),
		zap.Duration("took", time.Since(f.Time)))

	s.prune(ctx, inDir, f)
	return nil
}

// nextNumber returns the number for a new backup in a directory with these files.
func nextNumber(inDir []file) int {
	if len(inDir) == 0 {
		return 1
	}
	return min(inDir[len(inDir)-1].number+1, maxNumber)
}

// write writes and verifies a backup with the number and kind of f, and signs it with the first secret, if any.
func (s *Schedule) write(ctx context.Context, f file, secrets []secret.Secret) (file, error) {
	f.cluster = s.Cluster
	f.member = s.Member
	temp, err := s.stage(ctx)
	if err != nil {
		return f, err
	}
	s.Locate()
	out := s.Disk.KeepReserve(temp)
	if s.writesToDataDisk() {
		out = roomWriter{s, out}
		s.unfinished.Store(temp)
		defer s.unfinished.Store(nil)
	}

	f.Time = time.Now()
	name := func(end api.Trailer, sum []byte) string {
		f.Revision = end.Revision
		f.Keys = end.Items
		f.Bytes, _ = temp.Seek(0, io.SeekCurrent) // cannot fail, because the file is still open
		if len(secrets) > 0 {
			f.signature = sign(secrets[0], f.baseName(), sum)
		}
		f.Name = join(s.Dir, f.baseName())
		return f.Name
	}
	// Extra backups are frequent, so downloading them could use up a bucket's daily allowance, which restores need.
	content := Content{Write: s.Write, Recipients: s.Recipients, NeedKeys: true, skipDownload: f.extra}
	_, err = saveAs(ctx, temp, out, name, content)
	if err == nil || errors.Is(err, ErrEmpty) {
		return f, err
	}
	if f.Bytes > 0 && f.isRegular() {
		s.writes.fail(s.Every)
	}
	return f, errors.Join(err, remove(ctx, f.Name)) // it was not checked, or its name could not be synced
}
