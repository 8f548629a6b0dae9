// Package storage keeps one member's files: raft's log, which is etcd's wal, and snapshots
// of the data.
//
//	d, err := storage.Open(dir, id, keep, log) // locks the directory
//	if !d.Exists() { err = d.Bootstrap(id, table, kv.NewStore()) }
//	r, err := d.Load()                         // snapshot, entries and hard state after a restart
//	err = d.Save(hardState, entries)           // returns when they are on disk
//
// The package defines the order in which files become durable: first a snapshot's file, then
// its record in the log, and only then are the files that it replaces released. Data that was
// reported as durable is never lost silently. At start, the package distinguishes an incomplete
// last write, which nobody relied on, from damage (ErrDamaged). After a write error, the store
// must not be used again.
//
// The package does not drive raft and does not use the network.
package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/recovery"
)

// ErrDisk marks errors of the log or of a snapshot write. The process ends with exit code 3.
var ErrDisk = errors.New("the disk failed")

// ErrRefused marks a data directory that this process must not use. Its text says why.
var ErrRefused = errors.New("refusing to start")

// Store keeps one member's files. docs/operations.md lists them. Only one goroutine may write to the log.
type Store struct {
	Dir  string
	id   uint64
	keep int // number of snapshots to keep
	log  *zap.Logger
	lock *fileutil.LockedFile

	wal      *raftLog
	broken   bool // a write has failed
	meta     Metadata
	hard     *raftpb.HardState
	writes   atomic.Uint64       // the count in mark, for other goroutines
	segments sync.Mutex          // held while log segments are deleted or replaced
	OnSync   func(time.Duration) // called with the duration of each sync of the log; may be nil

	FlagID uint64 // Bootstrap records it in the Owner

	Reserve int64 // bytes of free disk space that only the log and its snapshots may use
	// MaxState is the maximum size of a received snapshot in bytes, because its data must fit into memory. Zero means
	// no limit.
	MaxState int64

	markFile *os.File            // the file "synced"
	mark     syncMark            // its content
	starts   []recovery.Position // the file "starts"
	recorded []uint64            // indexes of the snapshots that are recorded in the log, oldest first; protected by mu

	noInodesSince atomic.Int64 // when the file system ran out of inodes, as UnixNano, or 0 while it has some

	closed      atomic.Bool
	interrupted atomic.Bool // see Interrupt
	mu          struct {
		sync.Mutex
		sent     int            // number of snapshot files that are open for sending
		fileWork sync.WaitGroup // see beginFileWork
	}
}

// Open locks the data directory and removes incomplete files that a crash has left. If another
// process holds the lock, Open waits up to 3 seconds for it to shut down. keep is the number of
// snapshots to keep. Errors that wrap ErrRefused say what the operator can do. A directory in another
// format is refused before anything in it is changed.
func Open(dir string, id uint64, keep int, log *zap.Logger) (*Store, error) {
	dir = filepath.Clean(dir)
	if _, err := checkFormat(dir); err != nil {
		return nil, err
	}
	if err := makeDir(filepath.Join(dir, "snap")); err != nil {
		return nil, dataDirError(dir, err)
	}
	d := &Store{Dir: dir, id: id, keep: keep, log: log}
	path := filepath.Join(dir, "LOCK")
	deadline := time.Now().Add(3 * time.Second)
	for {
		l, err := fileutil.TryLockFile(path, os.O_RDWR|os.O_CREATE, 0o600)
		if err == nil {
			d.lock = l
			break
		}
		if !errors.Is(err, fileutil.ErrLocked) {
			return nil, dataDirError(dir, err)
		}
		if time.Now().After(deadline) {
			holder, _ := os.ReadFile(path) // only for the error text
			return nil, fmt.Errorf("%w: %s is in use by %s; stop that process, or check --id and --data-dir",
				ErrRefused, dir, strings.TrimSpace(string(holder)))
		}
		time.Sleep(20 * time.Millisecond)
	}
	holder := fmt.Sprintf("process %d (member %d)\n", os.Getpid(), id)
	if err := errors.Join(d.lock.Truncate(0), second(d.lock.WriteAt([]byte(holder), 0))); err != nil {
		return nil, errors.Join(dataDirError(dir, err), d.Close())
	}
	if err := d.recordFormat(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	// A file "removed" that exists but cannot be read also prevents the start.
	if reason, err := os.ReadFile(filepath.Join(dir, "removed")); err == nil {
		return nil, errors.Join(fmt.Errorf("%w: %s", ErrRefused, strings.TrimSpace(string(reason))), d.Close())
	} else if !errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: this member may have been removed: %w; repair the disk or choose another --data-dir",
			ErrRefused, err)
		return nil, errors.Join(err, d.Close())
	}
	for _, step := range []func() error{d.finishForceNew, d.clean, d.moveOldFiles} {
		if err := step(); err != nil {
			return nil, errors.Join(fmt.Errorf("data directory %s: %w; %s", dir, err, unreadableHint), d.Close())
		}
	}
	return d, nil
}

// dataDirError adds what to do about a data directory that cannot be used. For a permission error, a full disk or an
// I/O error, it does not start by suggesting another directory, where the member would have no data.
func dataDirError(dir string, err error) error {
	hint := "choose another with --data-dir"
	if errors.Is(err, fs.ErrPermission) {
		hint = "start this as the user that owns it, or, if it is new, " + hint
	} else if NoRoom(err) {
		hint = "free some space on its disk (bytes or inodes; see df and df -i)"
	} else if errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) {
		hint = unreadableHint
	}
	return fmt.Errorf("data directory %s: %w; %s", dir, err, hint)
}

// makeDir creates dir and its parents like os.MkdirAll, and syncs their names to disk.
func makeDir(dir string) error {
	parent := filepath.Dir(dir)
	if parent == dir {
		return nil
	}
	if _, err := os.Stat(dir); err == nil {
		return nil // Bootstrap syncs the name of a directory that an earlier start created
	}
	if err := makeDir(parent); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return SyncName(dir)
}

// clean removes temporary files: snapshots that were being written or received (CreateTemp
// names them tmp*), and logs that were being created.
func (d *Store) clean() error {
	if err := d.finishInstall(); err != nil {
		return err
	}
	// Without this sync, a power loss could bring back an old file under the name of the new one,
	// after the new one has been deleted here.
	if err := syncDir(d.Dir); err != nil {
		return err
	}
	for _, pattern := range []string{
		"snap/*.tmp", "snap/tmp*", "alone.tmp", "wal.new", "wal.new.tmp", "wal.old",
		"starts.tmp", "number.tmp", "removed.tmp", "synced.tmp", "retired.tmp", "old.deleted",
		"wal/*.tmp", // the wal would reuse such a file without truncating it
	} {
		if err := d.removeMatching(pattern); err != nil {
			return err
		}
	}
	return nil
}

// finishInstall puts the new log in place after a crash between the two renames of Install. That log is complete.
func (d *Store) finishInstall() error {
	begun, err := exists(d.oldWAL())
	if err != nil || !begun {
		return err
	}
	segments, err := listSegments(d.LogDir())
	if err != nil || len(segments) > 0 {
		return err
	}
	return errors.Join(os.Rename(d.freshWAL(), d.LogDir()), syncDir(d.Dir))
}

// removeMatching removes the files and directories that match pattern, which is relative to the data directory. It does
// not use fs.Glob, because that ignores I/O errors.
func (d *Store) removeMatching(pattern string) error {
	dir := filepath.Join(d.Dir, filepath.Dir(pattern))
	names, err := fileutil.ReadDir(dir)
	if isEnvironmentError(err) { // Load reports a missing directory.
		return err
	}
	for _, name := range names {
		matches, _ := filepath.Match(filepath.Base(pattern), name) // It fails only for a malformed pattern.
		if !matches {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// listSegments returns the sorted names of the log segments in dir. A missing directory has none. Unlike wal.Exist, it
// does not mistake a directory that cannot be read for an empty one.
func listSegments(dir string) ([]string, error) {
	names, err := fileutil.ReadDir(dir, fileutil.WithExt(".wal"))
	if isEnvironmentError(err) {
		return nil, err
	}
	return names, nil
}

// LogDir returns the directory of the log.
func (d *Store) LogDir() string { return filepath.Join(d.Dir, "wal") }

func (d *Store) freshWAL() string { return filepath.Join(d.Dir, "wal.new") }
func (d *Store) oldWAL() string   { return filepath.Join(d.Dir, "wal.old") }

// SnapshotDir returns the directory of the snapshots.
func (d *Store) SnapshotDir() string { return filepath.Join(d.Dir, "snap") }

// Exists reports whether the directory already contains a member's data: a log, a log that is being
// replaced, or a file that proves that there was one. A member that has lost its log must not start as
// a new one, because it may have voted. For the same reason, Exists reports true if it cannot find out.
func (d *Store) Exists() bool {
	for _, dir := range []string{d.LogDir(), d.oldWAL()} {
		if segments, err := listSegments(dir); err != nil || len(segments) > 0 {
			return true
		}
	}
	for _, path := range []string{d.markPath(), d.retiredPath()} {
		if found, err := exists(path); err != nil || found {
			return true
		}
	}
	return false
}

// Bootstrap creates the files of member id. If the process crashes, either all of them exist
// afterwards or none.
//
// The log of an initial member starts with a snapshot at index 1 that contains the member table.
// Artificial log entries would do as well, but this way, first starts and restarts use the same
// code, and all members receive the table in the same way. data is the data in this snapshot. If it
// is nil, the member joins a cluster: the log starts empty, and the leader sends the first snapshot.
func (d *Store) Bootstrap(id uint64, m *membership.Table, data *kv.State) error {
	self, _ := m.Get(id)
	joined := data == nil
	meta := Metadata{Version: 1, Owner: Owner{m.ClusterID, id, d.FlagID}, Joined: joined, Number: self.InstanceID}
	d.id = id
	if err := errors.Join(SyncName(d.Dir), d.createSmallFiles()); err != nil {
		return fmt.Errorf("%w: create log in %s: %w", ErrDisk, d.Dir, err)
	}
	return d.createLog(meta, func(l *raftLog) error {
		if joined {
			return nil
		}
		data.SetApplied(1)
		h := SnapshotHeader{Index: 1, Term: 1, Members: m}
		hs := &raftpb.HardState{Term: new(uint64(1)), Vote: new(uint64(0)), Commit: new(uint64(1))}
		reserve := d.Reserve
		if data.Len() == 0 { // an empty member can start on a disk that is nearly full
			reserve = 0
		}
		return errors.Join(second(d.writeSnapshot(h, data, reserve)), l.SaveSnapshot(h.Raft().Metadata, hs))
	})
}

// createSmallFiles creates the files that Load expects next to a new log.
func (d *Store) createSmallFiles() error {
	return errors.Join(
		writeJSON(filepath.Join(d.Dir, formatFile), format), writeJSON(d.startsPath(), recovery.NewStartLog().Starts))
}

// second drops the first of two results, so that the error can be passed on.
func second[T any](_ T, err error) error { return err }

// beginFileWork must be called before files in snap/ are changed outside the raft loop, and done
// afterwards. Close waits for this work, because another process may own the directory after it.
// The error is errs.Stopping if the store is closed.
func (d *Store) beginFileWork() (done func(), err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed.Load() {
		return nil, errs.Stopping
	}
	d.mu.fileWork.Add(1)
	return d.mu.fileWork.Done, nil
}

// Sizes returns the total sizes in bytes of the log segments, including preallocated space, and
// of the snapshots.
func (d *Store) Sizes() (walBytes, snapBytes int64) {
	sum := func(dir string) (n int64) {
		names, _ := os.ReadDir(dir) // the sizes are only for the status
		for _, e := range names {
			if info, err := e.Info(); err == nil {
				n += info.Size()
			}
		}
		return n
	}
	return sum(d.LogDir()), sum(d.SnapshotDir())
}

// Interrupt makes all writes of snapshot files fail with errs.Stopping, including those in progress, so that a member
// that is stopping does not have to wait for a whole snapshot. It may be called by any goroutine.
func (d *Store) Interrupt() { d.interrupted.Store(true) }

// Close interrupts work on snapshots and waits for it to end. Then it closes the log and releases the lock. It may be
// called more than once.
func (d *Store) Close() error {
	d.Interrupt()
	d.mu.Lock()
	closed := d.closed.Swap(true)
	d.mu.Unlock()
	if closed {
		return nil
	}
	d.mu.fileWork.Wait()
	return errors.Join(d.closeLog(), d.lock.Close())
}

// closeLog closes the log if it is open.
func (d *Store) closeLog() (err error) {
	if d.wal != nil && !d.broken {
		err = d.wal.Close()
	}
	if d.markFile != nil {
		err = errors.Join(err, d.markFile.Close())
	}
	d.wal = nil
	d.markFile = nil
	return err
}
