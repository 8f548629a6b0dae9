package storage

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
)

// SnapshotHeader is the header of a snapshot file, encoded as JSON. Package kv does not interpret
// it.
type SnapshotHeader struct {
	Index   uint64            `json:"index"`
	Term    uint64            `json:"term"`
	Members *membership.Table `json:"members"`
}

// SnapshotPath returns the name of the snapshot file for the entry at index: 16 hexadecimal digits,
// as in etcd's snap.SaveDBFrom.
func (d *Store) SnapshotPath(index uint64) string {
	return filepath.Join(d.SnapshotDir(), fmt.Sprintf("%016x.snap.db", index))
}

// spareSnapshot returns the name of a purged snapshot file, which the next snapshot overwrites. Its
// blocks are allocated and its pages are in memory, so writing it is four times cheaper than
// writing a new file (measured), and the sync does not have to wait for the file system's journal.
func (d *Store) spareSnapshot() string { return filepath.Join(d.SnapshotDir(), "spare.tmp") }

// readSnapshot opens a snapshot file and decodes the header that read returns.
func (d *Store) readSnapshot(index uint64, read func(io.Reader) ([]byte, error)) (h SnapshotHeader, err error) {
	f, err := os.Open(d.SnapshotPath(index))
	if err != nil {
		return h, err
	}
	defer f.Close()
	b, err := read(f)
	if err == nil {
		h, err = DecodeHeader(b)
	}
	if err == nil && h.Index != index {
		err = fmt.Errorf("it is a snapshot of entry %d", h.Index)
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", f.Name(), err)
	}
	return h, err
}

// ReadSnapshot reads the snapshot of the entry at index, and verifies its checksum.
func (d *Store) ReadSnapshot(index uint64) (h SnapshotHeader, state *kv.State, err error) {
	h, err = d.readSnapshot(index, func(f io.Reader) (b []byte, err error) {
		b, state, err = kv.ReadSnapshot(bufio.NewReaderSize(f, 1<<20))
		return b, err
	})
	if err == nil && state.Applied() != index {
		err = fmt.Errorf("%s: the data is from entry %d", d.SnapshotPath(index), state.Applied())
	}
	return h, state, err
}

// SnapshotHeader reads only the header of a snapshot file. It does not verify the file.
func (d *Store) SnapshotHeader(index uint64) (SnapshotHeader, error) {
	return d.readSnapshot(index, kv.ReadSnapshotHeader)
}

// VerifySnapshot reads a whole snapshot file in constant memory and verifies its checksum.
func (d *Store) VerifySnapshot(index uint64) (SnapshotHeader, error) {
	return d.readSnapshot(index, func(f io.Reader) ([]byte, error) {
		return kv.VerifySnapshot(bufio.NewReaderSize(f, 1<<20))
	})
}

// SnapshotFile is a snapshot file that is open for sending. Size is in bytes.
type SnapshotFile struct {
	io.ReadCloser
	Size int64
}

// OpenSnapshot opens the snapshot of the entry at index for sending. Until the result is closed,
// Purge does not reuse any snapshot file.
func (d *Store) OpenSnapshot(index uint64) (SnapshotFile, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f, err := os.Open(d.SnapshotPath(index))
	if err != nil {
		return SnapshotFile{}, err
	}
	info, err := f.Stat()
	if err != nil {
		return SnapshotFile{}, errors.Join(err, f.Close())
	}
	d.mu.sent++
	return SnapshotFile{sentFile{f, sync.OnceValue(func() error {
		d.mu.Lock()
		d.mu.sent--
		d.mu.Unlock()
		return f.Close()
	})}, info.Size()}, nil
}

// sentFile can be closed twice: net/http closes it, and then rafthttp, which would treat an error
// as a snapshot that did not arrive.
type sentFile struct {
	*os.File
	close func() error
}

func (f sentFile) Close() error { return f.close() }

// DecodeHeader decodes the header of a snapshot, and checks that it is complete.
func DecodeHeader(b []byte) (SnapshotHeader, error) {
	var h SnapshotHeader
	if err := json.Unmarshal(b, &h); err != nil {
		return h, fmt.Errorf("snapshot header: %w", err)
	}
	if h.Index == 0 || h.Term == 0 {
		return h, errors.New("snapshot header: index or term is missing")
	}
	if err := h.Members.Check(); err != nil {
		return h, fmt.Errorf("snapshot header: %w", err)
	}
	return h, nil
}

// WriteSnapshot writes the snapshot of state, and returns the size of the file in bytes. It syncs
// the file before and the directory after renaming it. Nobody may change state meanwhile. An error
// wraps ErrDisk. The file may use the disk reserve, because the log cannot shrink without it.
func (d *Store) WriteSnapshot(h SnapshotHeader, state *kv.State) (size int64, err error) {
	return d.writeSnapshot(h, state, 0)
}

// writeSnapshot is like WriteSnapshot, but leaves reserve bytes free.
func (d *Store) writeSnapshot(h SnapshotHeader, state *kv.State, reserve int64) (size int64, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w: write snapshot %d: %w", ErrDisk, h.Index, err)
		}
	}()
	done, err := d.beginFileWork()
	if err != nil {
		return 0, err
	}
	defer done()
	head, err := json.Marshal(h)
	if err != nil {
		return 0, err
	}
	path := d.SnapshotPath(h.Index)
	if err := os.Rename(d.spareSnapshot(), path+".tmp"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return 0, err
	}
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return 0, err
	}
	w := &syncWriter{reserveWriter: reserveWriter{d, f, reserve}}
	b := bufio.NewWriterSize(w, 256<<10)
	err = errors.Join(kv.WriteSnapshot(b, head, state), b.Flush())
	if err = errors.Join(err, f.Truncate(w.written), f.Sync(), f.Close()); err != nil {
		return 0, errors.Join(err, os.Remove(path+".tmp"))
	}
	if err = os.Rename(path+".tmp", path); err != nil {
		return 0, errors.Join(err, os.Remove(path+".tmp"))
	}
	return w.written, syncDir(d.SnapshotDir())
}

// NoRoom reports whether a write failed only because the disk or the quota is full.
func NoRoom(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// syncWriter syncs after every 4 MiB, because one large sync at the end would delay the log's syncs
// on the same disk. It fails after Store.Interrupt.
type syncWriter struct {
	reserveWriter
	written, unsaved int64
}

const syncEvery = 4 << 20

func (w *syncWriter) Write(p []byte) (int, error) {
	if w.d.interrupted.Load() {
		return 0, errs.Stopping
	}
	n, err := w.reserveWriter.Write(p)
	w.written += int64(n)
	w.unsaved += int64(n)
	if err == nil && w.unsaved >= syncEvery {
		w.unsaved = 0
		err = fileutil.Fdatasync(w.f)
	}
	return n, err
}

// Snapshots returns the indexes of the snapshot files, oldest first.
func (d *Store) Snapshots() ([]uint64, error) {
	names, err := os.ReadDir(d.SnapshotDir())
	if err != nil {
		return nil, err
	}
	var out []uint64
	for _, n := range names {
		if hex, ok := strings.CutSuffix(n.Name(), ".snap.db"); ok && len(hex) == 16 {
			if i, err := strconv.ParseUint(hex, 16, 64); err == nil {
				out = append(out, i)
			}
		}
	}
	slices.Sort(out)
	return out, nil
}

// ForgetSnapshot excludes a damaged snapshot from those that are recorded in the log, so that it
// does not count as one of those to keep. The result is the newest of the others, or 0 if there is
// none.
func (d *Store) ForgetSnapshot(index uint64) (newest uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.recorded = slices.DeleteFunc(d.recorded, func(i uint64) bool { return i == index })
	if len(d.recorded) > 0 {
		newest = slices.Max(d.recorded)
	}
	return newest
}

// OldestSnapshot returns the index of the oldest snapshot to keep, or 0 if there are no more than that.
// Only snapshots that are recorded in the log count, because a member does not start from others.
func (d *Store) OldestSnapshot() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.recorded) <= d.keep {
		return 0
	}
	d.recorded = slices.Clone(d.recorded[len(d.recorded)-d.keep:])
	return d.recorded[0]
}

// Purge deletes the snapshots before oldest, and the released part of the log. It may be called
// outside the raft loop.
func (d *Store) Purge(oldest uint64) error {
	done, err := d.beginFileWork()
	if err != nil {
		return nil // the store is closed, and another process may own the directory now
	}
	defer done()
	return errors.Join(d.purgeSnapshots(oldest), d.purgeLog(oldest))
}

func (d *Store) purgeSnapshots(oldest uint64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	files, err := d.Snapshots()
	if err != nil {
		return err
	}
	for _, i := range files {
		switch {
		case i >= oldest:
		case d.mu.sent > 0: // a file that is being sent must not be overwritten
			err = errors.Join(err, os.Remove(d.SnapshotPath(i)))
		default:
			err = errors.Join(err, os.Rename(d.SnapshotPath(i), d.spareSnapshot()))
		}
	}
	return err
}

// ReceiveSnapshot writes the snapshot of the entry at index, which a peer sends in body, unless an
// intact one exists. It verifies the checksum and calls fits with the header; only then does the
// file get its name. The error is errs.DiskLow if less than Reserve bytes would be free, and
// errs.MemoryLow if the snapshot is larger than MaxState.
func (d *Store) ReceiveSnapshot(index uint64, body io.Reader, fits func(SnapshotHeader) error) (err error) {
	done, err := d.beginFileWork()
	if err != nil {
		return err
	}
	defer done()
	f, err := os.CreateTemp(d.SnapshotDir(), "tmp") // after a crash, the next start deletes it
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(f.Name()))
		}
	}()
	var h SnapshotHeader
	w := &syncWriter{reserveWriter: reserveWriter{d, f, d.Reserve}}
	if d.MaxState > 0 { // otherwise, a member that runs out of memory would do so again at each start
		body = io.LimitReader(body, d.MaxState+1)
	}
	b, err := kv.VerifySnapshot(bufio.NewReaderSize(io.TeeReader(body, w), 256<<10))
	if d.MaxState > 0 && w.written > d.MaxState {
		err = fmt.Errorf("%w: this member can load snapshots of up to %d MiB; give it more memory",
			errs.MemoryLow, d.MaxState>>20)
	}
	if err == nil {
		h, err = DecodeHeader(b)
	}
	if err == nil {
		err = fits(h)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	// If an intact file exists, keep it: raft may be about to load it.
	if old, verr := d.VerifySnapshot(index); verr == nil && fits(old) == nil {
		err = os.Remove(f.Name())
	} else {
		err = os.Rename(f.Name(), d.SnapshotPath(index))
	}
	// The name of the existing file may not be on disk yet, if a crash followed its renaming.
	return errors.Join(err, syncDir(d.SnapshotDir()))
}

// DivergedSuffix is appended to the name of a snapshot file with wrong data. The file is never
// loaded, but kept for analysis.
const DivergedSuffix = ".diverged"

// QuarantineSnapshots renames the snapshots of the entries after good, up to applied, because they
// contain wrong data. A later snapshot was received from another member, to repair this one. At the
// next start, the member uses the snapshot before. Files that an earlier call has renamed are
// deleted. The result lists the affected files by their old names; after an error, some may not
// have been renamed.
func (d *Store) QuarantineSnapshots(good, applied uint64) (files []string, err error) {
	indexes, err := d.Snapshots()
	if err != nil {
		return nil, err
	}
	old, err := fs.Glob(os.DirFS(d.SnapshotDir()), "*"+DivergedSuffix)
	for _, name := range old {
		err = errors.Join(err, os.Remove(filepath.Join(d.SnapshotDir(), name))) // keep only the latest set
	}
	for _, index := range indexes {
		if good < index && index <= applied {
			name := d.SnapshotPath(index)
			files = append(files, name)
			err = errors.Join(err, os.Rename(name, name+DivergedSuffix))
		}
	}
	return files, errors.Join(err, syncDir(d.SnapshotDir()))
}

// Raft returns the snapshot without data, in the form that raft needs.
func (h *SnapshotHeader) Raft() *raftpb.Snapshot {
	return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
		Index:     new(h.Index),
		Term:      new(h.Term),
		ConfState: membership.ConfState(h.Members),
	}}
}
