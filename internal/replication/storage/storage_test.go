package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/flagname"
	"pontoon/internal/data/kv"
	"pontoon/internal/testing/disktest"
)

// written is a data directory and its expected content: hash[i] is the hash of the data after entry
// i.
type written struct {
	dir  string
	hash []uint64
}

// writeLog creates a member whose log contains the entries 2 to last, each written and synced
// separately, and writes snapshots after the entries in snaps.
func writeLog(t *testing.T, last uint64, snaps ...uint64) written {
	t.Helper()
	w := written{dir: t.TempDir(), hash: make([]uint64, last+1)}
	d, r := newTestDir(t, w.dir)
	state := r.State
	w.hash[1] = state.Hash()
	for i := uint64(2); i <= last; i++ {
		e := entry(i, 1)
		e.Data = testBatch(fmt.Sprint("key", i%7), strings.Repeat(fmt.Sprint(i, ","), 20))
		hs := hardState(1, 1, i-1)
		d.mustSave(t, hs, e)
		disktest.Apply(t, state, e)
		w.hash[i] = state.Hash()
		if slices.Contains(snaps, i) {
			h := SnapshotHeader{Index: i, Term: 1, Members: singleMember()}
			d.mustSave(t, hardState(1, 1, i))
			d.mustSnapshot(t, h, state)
		}
	}
	d.mustClose(t)
	return w
}

// reload loads dir, applies its log and compares the data after each entry with w. It returns the
// last entry, or the error if the store refuses the directory. A panic fails the test.
func (w written) reload(t *testing.T, dir string) (last uint64, err error) {
	t.Helper()
	defer func() {
		if p := recover(); p != nil {
			t.Errorf("Load panicked: %v", p)
			err = ErrRefused
		}
	}()
	d := openTestDir(t, dir)
	defer d.mustClose(t)
	r, err := d.Load()
	if err != nil {
		if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), dir) {
			t.Errorf("the error is not ErrDamaged, or does not contain the directory: %v", err)
		}
		return 0, err
	}
	last = r.State.Applied()
	if got := r.State.Hash(); got != w.hash[last] {
		t.Errorf("the snapshot at %d contains wrong data", last)
	}
	for _, e := range r.Entries {
		if e.GetIndex() != last+1 || e.GetIndex() >= uint64(len(w.hash)) {
			t.Fatalf("entry %d follows %d", e.GetIndex(), last)
		}
		last = e.GetIndex()
		disktest.Apply(t, r.State, e)
		if r.State.Hash() != w.hash[last] {
			t.Fatalf("the data is wrong after entry %d", last)
		}
	}
	return last, nil
}

func TestLockNamesItsHolder(t *testing.T) {
	dir := t.TempDir()
	openTestDir(t, dir)
	var err error
	synctest.Test(t, func(*testing.T) { // Open waits for the other process to shut down
		_, err = Open(dir, 2, flagname.Pontoon, quietLog)
	})
	holder := fmt.Sprintf("%s is in use by process %d", dir, os.Getpid())
	if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), holder) {
		t.Fatalf("a second process: %v", err)
	}
}

func TestLeftoversAreCleared(t *testing.T) {
	dir := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(dir, "wal.new"), 0o700))
	must(t, os.MkdirAll(filepath.Join(dir, "snap"), 0o700))
	keep := []string{"snap/0000000000000005.snap.db", "other"}
	temporary := []string{
		"snap/tmp123", "snap/0000000000000007.snap.db.tmp", "starts.tmp", "retired.tmp", "removed.tmp", "wal.new/x",
	}
	for _, name := range append(temporary, keep...) {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("x"), 0o600))
	}
	openTestDir(t, dir)
	var left []string
	if err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if rel, _ := filepath.Rel(dir, path); err == nil && !e.IsDir() && rel != "LOCK" && rel != formatFile {
			left = append(left, rel)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	slices.Sort(left)
	slices.Sort(keep)
	if !slices.Equal(left, keep) {
		t.Fatalf("left: %v, want %v", left, keep)
	}
}

func TestRemovedMemberNeverStarts(t *testing.T) {
	w := writeLog(t, 3)
	d := openTestDir(t, w.dir)
	must(t, d.MarkRemoved("member 1 was removed"))
	d.mustClose(t)
	for range 2 {
		_, err := Open(w.dir, 1, flagname.Pontoon, quietLog)
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "was removed") {
			t.Fatalf("a removed member: %v", err)
		}
	}
	// A file that cannot be read must not allow the start.
	path := filepath.Join(w.dir, "removed")
	must(t, errors.Join(os.Remove(path), os.Mkdir(path, 0o700)))
	_, err := Open(w.dir, 1, flagname.Pontoon, quietLog)
	if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "may have been removed") {
		t.Fatalf("a file that cannot be read: %v", err)
	}
}

// If the only snapshot is damaged, the error names its file.
func TestDamagedSnapshot(t *testing.T) {
	w := writeLog(t, 60, 40)
	file := func(dir string, i int) string { return filepath.Join(dir, "snap", fmt.Sprintf("%016x.snap.db", i)) }
	other, err := os.ReadFile(file(w.dir, 1))
	must(t, err)
	must(t, os.Remove(file(w.dir, 1)))
	for name, damage := range map[string]func([]byte) []byte{
		"truncated": func(b []byte) []byte { return b[:len(b)/2] },
		"empty":     func(b []byte) []byte { return nil },
		"flipped":   func(b []byte) []byte { b[len(b)/2] ^= 1; return b },
		"exchanged": func([]byte) []byte { return other },
		"longer":    func(b []byte) []byte { return append(b, 0) },
	} {
		dir := disktest.Copy(t, w.dir)
		disktest.Rewrite(t, file(dir, 40), damage)
		if _, err := w.reload(t, dir); err == nil || !strings.Contains(err.Error(), file(dir, 40)) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// If a truncated log contains fewer writes than "synced" says, it is refused. Without that file, as
// after a power loss, all entries before the cut are there.
func TestTruncatedLog(t *testing.T) {
	disktest.SmallSegments(t, 1<<13)
	w := writeLog(t, 40, 20)
	whole := disktest.Used(t, disktest.Segments(t, w.dir)[0])
	before, starts := uint64(41), 0
	for at := len(whole); at > 0; at -= 131 {
		dir := disktest.Copy(t, w.dir)
		cut := func([]byte) []byte { return whole[:at] }
		disktest.Rewrite(t, disktest.Segments(t, dir)[0], cut)
		if last, err := w.reload(t, dir); err == nil && last < 40 {
			t.Fatalf("a cut at %d silently loses the synced entries from %d on", at, last+1)
		}
		dir = disktest.Copy(t, w.dir)
		disktest.Rewrite(t, disktest.Segments(t, dir)[0], cut)
		must(t, os.Remove(filepath.Join(dir, "synced")))
		last, err := w.reload(t, dir)
		switch {
		case err != nil:
			continue
		case last > before:
			t.Fatalf("a cut at %d leaves %d entries, a later one left %d", at, last, before)
		case last+2 < before && before <= 40:
			t.Fatalf("a cut at %d loses several entries, %d to %d", at, last+1, before)
		case last < before:
			starts++
		}
		before = last
	}
	if starts < 10 {
		t.Fatalf("only %d truncated logs could be loaded", starts)
	}
}

// An incomplete last write is removed, and the log can be continued.
func TestIncompleteWriteIsRepaired(t *testing.T) {
	w := writeLog(t, 30)
	d := openTestDir(t, w.dir)
	d.mustLoad(t)
	seg := disktest.Segments(t, w.dir)[0]
	start := len(disktest.Used(t, seg))
	mark, err := os.ReadFile(filepath.Join(w.dir, "synced")) // not updated yet when the write is interrupted
	must(t, err)
	torn := entry(31, 1)
	torn.Data = testBatch("key", strings.Repeat("torn", 1000))
	d.mustSave(t, nil, torn)
	d.mustClose(t)
	for name, tear := range map[string]func([]byte) []byte{
		"a sector that was not written":  func(b []byte) []byte { clear(b[(start/512+2)*512 : (start/512+3)*512]); return b },
		"only the beginning was written": func(b []byte) []byte { clear(b[(start/512+1)*512:]); return b },
		"the file ends within":           func(b []byte) []byte { return b[:start+100] },
		"the file ends in the length":    func(b []byte) []byte { return b[:start+11] },
	} {
		dir := disktest.Copy(t, w.dir)
		disktest.Rewrite(t, disktest.Segments(t, dir)[0], tear)
		if last, err := w.reload(t, disktest.Copy(t, dir)); err == nil {
			t.Errorf("%s, although it had been synced: the log ends at entry %d", name, last)
		}
		disktest.Rewrite(t, filepath.Join(dir, "synced"), func([]byte) []byte { return mark })
		for range 2 { // once more after the repair
			if last, err := w.reload(t, dir); err != nil || last != 30 {
				t.Errorf("%s: %d entries, %v", name, last, err)
			}
		}
		d := openTestDir(t, dir)
		if _, err := d.Load(); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		e := entry(31, 1)
		if err := d.Save(hardState(1, 1, 31), []*raftpb.Entry{e}); err != nil {
			t.Fatalf("%s: write after the repair: %v", name, err)
		}
		d.mustClose(t)
		d = openTestDir(t, dir)
		if r, err := d.Load(); err != nil || len(r.Entries) != 30 || !bytes.Equal(r.Entries[29].GetData(), e.GetData()) {
			t.Errorf("%s: after the next write: %v", name, err)
		}
		d.mustClose(t)
	}
}

func TestLogWithMissingEntriesIsRefused(t *testing.T) {
	refused := func(name string, dir string) {
		t.Helper()
		if last, err := (written{}).reload(t, dir); err == nil {
			t.Errorf("%s: starts with entry %d", name, last)
		}
	}
	add := func(commit uint64, ents ...*raftpb.Entry) string {
		w := writeLog(t, 5)
		d := openTestDir(t, w.dir)
		d.mustLoad(t)
		d.mustSave(t, hardState(1, 1, commit), ents...)
		d.mustClose(t)
		return w.dir
	}
	refused("commit 7 of 5 entries", add(7))
	refused("a gap", add(5, entry(8, 1)))

	disktest.SmallSegments(t, 4096) // several segments
	w := writeLog(t, 100, 40, 80)
	for i := range disktest.Segments(t, w.dir) {
		dir := disktest.Copy(t, w.dir)
		names := disktest.Segments(t, dir)
		must(t, os.Remove(names[i]))
		needed := 0 // the segment with the entry after the newest snapshot
		for j, n := range names {
			var seq, first uint64
			if _, err := fmt.Sscanf(filepath.Base(n), "%016x-%016x.wal", &seq, &first); err == nil && first <= 80 {
				needed = j
			}
		}
		last, err := w.reload(t, dir)
		switch {
		case err == nil && i >= needed:
			t.Errorf("without segment %d of %d: starts with entry %d of 100", i, len(names), last)
		case err == nil && last != 100:
			t.Errorf("without segment %d of %d, which is not needed: %d entries", i, len(names), last)
		}
	}
}

// Damage to the first records of a log, which say whose it is, is damage like any other.
func TestDamagedStartOfLog(t *testing.T) {
	w := writeLog(t, 3)
	for name, damage := range map[string]func([]byte) []byte{
		"the first record looks like metadata": func(b []byte) []byte { b[9] = byte(wal.MetadataType); return b },
		"the log ends before its metadata":     func(b []byte) []byte { return b[:framesOf(b)[0].end] },
	} {
		dir := disktest.Copy(t, w.dir)
		disktest.Rewrite(t, disktest.Segments(t, dir)[0], damage)
		must(t, os.Remove(filepath.Join(dir, "synced")))
		if _, err := w.reload(t, dir); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// installed writes the files of a follower that had the uncommitted entries 2 to 20 of an old term
// when it received a snapshot of entry 10 of a later term. It calls look, if not nil, before it
// closes the store.
func installed(t *testing.T, dir string, tailTerm uint64, look func(*Store)) {
	t.Helper()
	d, _ := newTestDir(t, dir)
	var stale []*raftpb.Entry
	for i := uint64(2); i <= 20; i++ {
		e := entry(i, tailTerm)
		e.Data = testBatch("stale", fmt.Sprint(i))
		stale = append(stale, e)
	}
	state := kv.NewState()
	for i := uint64(2); i <= 10; i++ {
		disktest.Apply(t, state, entry(i, 3))
	}
	h := SnapshotHeader{Index: 10, Term: 3, Members: singleMember()}
	if err := errors.Join(
		d.Save(hardState(tailTerm, 1, 1), stale),
		second(d.WriteSnapshot(h, state)),
		d.Install(h.Raft().Metadata, hardState(5, 0, 10), nil)); err != nil {
		t.Fatal(err)
	}
	if look != nil {
		look(d)
	}
	d.mustClose(t)
}

// An installed snapshot replaces the whole log. Entries beyond it must not be back after a restart:
// because of their term, this member would vote for a candidate that lacks what the snapshot
// contains.
func TestInstallReplacesTheLog(t *testing.T) {
	for _, tailTerm := range []uint64{2, 4} { // lower and higher than the snapshot's term
		dir := t.TempDir()
		installed(t, dir, tailTerm, nil)
		d := openTestDir(t, dir)
		r := d.mustLoad(t)
		if r.Snap.Index != 10 || len(r.Entries) > 0 {
			t.Errorf("after snapshot %d of term %d, the log starts with %v", r.Snap.Index, r.Snap.Term, r.Entries[0])
		}
		d.mustClose(t)
	}
}

// If an installed snapshot is damaged, the old log must not be used instead: its entries were never
// committed.
func TestDamagedInstalledSnapshotIsRefused(t *testing.T) {
	dir := t.TempDir()
	installed(t, dir, 2, nil)
	d := openTestDir(t, dir)
	disktest.Rewrite(t, d.SnapshotPath(10), func(b []byte) []byte { return b[:len(b)/2] })
	if r, err := d.Load(); err == nil {
		t.Errorf("loaded snapshot %d, hard state %v, with the uncommitted entry %v", r.Snap.Index, r.Hard, r.Entries[0])
	} else if !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
}

// A start uses the oldest snapshot that has its record and its log, and deletes all others.
func TestStartKeepsOneSnapshot(t *testing.T) {
	disktest.SmallSegments(t, 4096)
	d := openTestDir(t, writeLog(t, 100, 60, 80).dir)
	must(t, d.purgeLog(60)) // as if a power loss had undone the deletion of snapshot 1
	for _, unrecorded := range []uint64{59, 200} {
		state := kv.NewState()
		state.SetApplied(unrecorded)
		must(t, second(d.WriteSnapshot(SnapshotHeader{Index: unrecorded, Term: 1, Members: singleMember()}, state)))
	}
	r := d.mustLoad(t)
	files, err := d.Snapshots()
	must(t, err)
	if !slices.Equal(files, []uint64{60}) {
		t.Errorf("the snapshots after the start are %v, want only 60", files)
	}
	if r.Snap.Index != 60 || r.Last() != 100 {
		t.Errorf("loaded snapshot %d and the log up to entry %d, want snapshot 60 and entry 100",
			r.Snap.Index, r.Last())
	}
}

// After Close, another process may use the directory, so a late Purge must not change anything.
func TestPurgeAfterCloseChangesNothing(t *testing.T) {
	disktest.SmallSegments(t, 4096)
	w := writeLog(t, 100, 40, 80)
	d := openTestDir(t, w.dir)
	d.mustClose(t)
	before := disktest.Segments(t, w.dir)
	must(t, d.Purge(80))
	files, err := d.Snapshots()
	if after := disktest.Segments(t, w.dir); err != nil || !slices.Equal(before, after) || !slices.Contains(files, 40) {
		t.Errorf("%d of %d segments are left, and the snapshots %v, %v", len(after), len(before), files, err)
	}
}

// For the same reason, Close aborts snapshots that are being written or received, and waits
// until this is done.
func TestCloseEndsSnapshots(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	closed := make(chan error, 1)
	body := readerFunc(func(p []byte) (int, error) {
		if !d.closed.Load() {
			go func() { closed <- d.Close() }()
			for !d.closed.Load() {
				runtime.Gosched()
			}
		}
		select {
		case err := <-closed:
			t.Error("Close returned while a snapshot was being received")
			closed <- err
		case <-time.After(20 * time.Millisecond):
		}
		return len(p), nil
	})
	if err := d.ReceiveSnapshot(5, body, nil); !errors.Is(err, errs.Stopping) {
		t.Errorf("ReceiveSnapshot during Close: %v", err)
	}
	if err := <-closed; err != nil {
		t.Error(err)
	}
	if _, err := d.WriteSnapshot(SnapshotHeader{Index: 6}, kv.NewState()); !errors.Is(err, errs.Stopping) {
		t.Errorf("WriteSnapshot after Close: %v", err)
	}
	if left, err := os.ReadDir(d.SnapshotDir()); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Install writes the hard state to the file, not only to a buffer.
func TestInstallIsDurable(t *testing.T) {
	dir := t.TempDir()
	installed(t, dir, 2, func(d *Store) {
		got, err := readLog(filepath.Join(disktest.Copy(t, dir), "wal"))
		must(t, err)
		if got.hard.GetCommit() != 10 || got.hard.GetTerm() != 5 {
			t.Fatalf("the file has the hard state %v, want commit index 10 and term 5", got.hard)
		}
		if got.last.Index != nil {
			t.Fatalf("the last index in the file is %d, want none", *got.last.Index)
		}
	})
}

// Install replaces the log with two renames. After a crash at any point, there is the old log or
// the new one.
func TestInstallInterrupted(t *testing.T) {
	before, after := t.TempDir(), t.TempDir()
	installed(t, after, 2, nil)
	d, _ := newTestDir(t, before)
	d.mustClose(t)
	for name, x := range map[string]struct {
		wal, fresh, old bool
		want            uint64
	}{
		"during creation":           {wal: true, fresh: true, want: 1},
		"between the renames":       {fresh: true, old: true, want: 10},
		"after the second":          {wal: true, old: true, want: 10},
		"with wal.old half deleted": {wal: true, old: true, want: 10},
	} {
		dir := filepath.Join(t.TempDir(), "x")
		openTestDir(t, dir).mustClose(t)
		steps := []error{
			os.CopyFS(filepath.Join(dir, "snap"), os.DirFS(filepath.Join(after, "snap"))),
			(&Store{Dir: dir, format: CurrentFormat}).createSmallFiles(),
		}
		newLog, oldLog := os.DirFS(filepath.Join(after, "wal")), os.DirFS(filepath.Join(before, "wal"))
		if x.wal && x.want == 10 {
			steps = append(steps, os.CopyFS(filepath.Join(dir, "wal"), newLog))
		} else if x.wal {
			steps = append(steps, os.CopyFS(filepath.Join(dir, "wal"), oldLog))
		}
		if x.fresh {
			steps = append(steps, os.CopyFS(filepath.Join(dir, "wal.new"), newLog))
		}
		if x.old {
			steps = append(steps, os.CopyFS(filepath.Join(dir, "wal.old"), oldLog))
		}
		if strings.Contains(name, "half") {
			steps = append(steps, os.RemoveAll(filepath.Join(dir, "wal.old")), os.Mkdir(filepath.Join(dir, "wal.old"), 0o700))
		}
		must(t, errors.Join(steps...))
		d := openTestDir(t, dir)
		r, err := d.Load()
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if r.Snap.Index != x.want {
			t.Errorf("%s: starts from snapshot %d, want %d", name, r.Snap.Index, x.want)
		}
		d.mustClose(t)
		for _, left := range []string{"wal.new", "wal.old"} {
			if _, err := os.Stat(filepath.Join(dir, left)); err == nil {
				t.Errorf("%s: %s is left", name, left)
			}
		}
	}
}

// A snapshot that is being sent remains readable when it is purged.
func TestPurgeWhileSending(t *testing.T) {
	d := openTestDir(t, writeLog(t, 10, 5).dir)
	f, err := d.OpenSnapshot(1)
	must(t, err)
	defer f.Close()
	must(t, d.Purge(5))
	must(t, second(kv.VerifySnapshot(f)))
}

// With a trailing slash, the directory would count as its own parent, and its name would not be synced.
func TestOpenCleansPath(t *testing.T) {
	dir := t.TempDir()
	if got := openTestDir(t, dir+"/").Dir; got != dir {
		t.Errorf("the directory is %q, want %q", got, dir)
	}
}

// Members that start together may create a common parent at the same moment. Like such a directory, a dangling symlink
// is missing according to Stat, but exists according to Mkdir.
func TestMakeDirLosesRace(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	must(t, os.Symlink("missing", dir))
	must(t, makeDir(dir))
}

// Close releases the file "synced", and may be called again.
func TestCloseTwice(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	mark := d.markFile
	d.mustClose(t)
	d.mustClose(t)
	if err := mark.Close(); !errors.Is(err, os.ErrClosed) {
		t.Errorf("closing %s after the store returned %v, want os.ErrClosed", mark.Name(), err)
	}
}

// Any one of several files identifies a member's directory. Those that an operator does not create take precedence.
func TestStatMemberFile(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	d.mustClose(t)
	for _, want := range []string{"synced", "wal", lockFile, formatFile} {
		if info, err := StatMemberFile(d.Dir); err != nil || info.Name() != want {
			t.Fatalf("StatMemberFile returned %v, %v; want the file %s", info, err, want)
		}
		must(t, os.RemoveAll(filepath.Join(d.Dir, want)))
	}
	if _, err := StatMemberFile(d.Dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without these files, StatMemberFile returned %v, want %v", err, fs.ErrNotExist)
	}
}
