package storage

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
)

// A snapshot from another member is verified completely before the file gets its name. Nothing remains of a rejected
// one.
func TestReceivedSnapshotsAreVerified(t *testing.T) {
	const at = 1 << 40
	d, _ := newTestDir(t, t.TempDir())
	table := singleMember()
	file := func(h SnapshotHeader, applied uint64) []byte {
		state := kv.NewState()
		state.SetApplied(applied)
		header, err := json.Marshal(h)
		must(t, err)
		var b bytes.Buffer
		must(t, kv.WriteSnapshot(&b, header, state))
		return b.Bytes()
	}
	fileWith := func(m membership.Member) []byte {
		changed := *table
		changed.Members = []membership.Member{m}
		return file(SnapshotHeader{Index: at, Term: 1, Members: &changed}, at)
	}
	good := file(SnapshotHeader{Index: at, Term: 1, Members: table}, at)
	flipped := slices.Clone(good)
	flipped[len(flipped)/2] ^= 1
	fits := func(h SnapshotHeader) error {
		if h.Index != at || h.Term > 2 {
			return errors.New("unexpected index or term")
		}
		return nil
	}
	endless := &countingReader{}
	for name, body := range map[string]io.Reader{
		"another index":     bytes.NewReader(file(SnapshotHeader{Index: at + 1, Term: 1, Members: table}, at+1)),
		"no term":           bytes.NewReader(file(SnapshotHeader{Index: at, Members: table}, at)),
		"an invalid URL":    bytes.NewReader(fileWith(membership.Member{ID: 1, PeerURLs: []string{"x"}})),
		"a missing URL":     bytes.NewReader(fileWith(membership.Member{ID: 1})),
		"a flipped bit":     bytes.NewReader(flipped),
		"a missing byte":    bytes.NewReader(good[:len(good)-1]),
		"an additional one": bytes.NewReader(append(slices.Clone(good), 0)),
		"no content":        bytes.NewReader(nil),
		"endless content":   endless,
	} {
		if err := d.ReceiveSnapshot(at, body, fits); err == nil {
			t.Errorf("accepted a snapshot with %s", name)
		}
		if left, err := os.ReadDir(d.SnapshotDir()); err != nil || len(left) != 1 {
			t.Errorf("after a snapshot with %s, there are %v, %v", name, left, err)
		}
	}
	if endless.n > 64<<20 {
		t.Errorf("read %d bytes that are not a snapshot", endless.n)
	}

	d.Reserve = 1 << 62
	if err := d.ReceiveSnapshot(at, bytes.NewReader(good), fits); !errors.Is(err, errs.DiskLow) {
		t.Errorf("while the disk is low: %v", err)
	}
	d.Reserve, d.MaxState = 0, int64(len(good))-1
	if err := d.ReceiveSnapshot(at, bytes.NewReader(good), fits); !errors.Is(err, errs.MemoryLow) {
		t.Errorf("a snapshot that does not fit in memory: %v", err)
	}
	d.MaxState = 10
	body := bytes.NewReader(good)
	if err := d.ReceiveSnapshot(at, body, fits); !errors.Is(err, errs.MemoryLow) || body.Len() == 0 {
		t.Errorf("far above the limit: %v with %d bytes unread, want MemoryLow before the end", err, body.Len())
	}
	d.MaxState = int64(len(good))
	must(t, d.ReceiveSnapshot(at, bytes.NewReader(good), fits))
	d.MaxState = 0

	// The file that raft knows about is replaced only if it is damaged or does not fit.
	other := file(SnapshotHeader{Index: at, Term: 2, Members: table}, at)
	for _, b := range [][]byte{good, other} {
		must(t, d.ReceiveSnapshot(at, bytes.NewReader(b), fits))
	}
	if h, err := d.VerifySnapshot(at); err != nil || h.Term != 1 {
		t.Errorf("an intact file was replaced: %+v %v", h, err)
	}
	misplaced := file(SnapshotHeader{Index: at, Term: 3, Members: table}, at)
	must(t, os.WriteFile(d.SnapshotPath(at), misplaced, 0o600))
	must(t, d.ReceiveSnapshot(at, bytes.NewReader(good), fits))
	if h, err := d.VerifySnapshot(at); err != nil || h.Term != 1 {
		t.Errorf("after a file that does not fit, the snapshot has term %d (%v), want 1", h.Term, err)
	}
	must(t, os.WriteFile(d.SnapshotPath(at), []byte("damaged"), 0o600))
	must(t, d.ReceiveSnapshot(at, bytes.NewReader(good), fits))
	if _, err := d.VerifySnapshot(at); err != nil {
		t.Errorf("a damaged file was not replaced: %v", err)
	}
	if left, _ := filepath.Glob(filepath.Join(d.SnapshotDir(), "tmp*")); len(left) > 0 {
		t.Errorf("left %v", left)
	}
}

// countingReader reads zeros without end, and counts them.
type countingReader struct{ n int }

func (r *countingReader) Read(p []byte) (int, error) {
	clear(p)
	r.n += len(p)
	return len(p), nil
}

// A crash at any step of the first start leaves a directory that can be used.
func TestBootstrapInterrupted(t *testing.T) {
	done := t.TempDir()
	d, _ := newTestDir(t, done)
	d.mustClose(t)
	copyTo := func(dir, name, from string) error {
		return os.CopyFS(filepath.Join(dir, name), os.DirFS(filepath.Join(done, from)))
	}
	write := func(name, content string) func(string) error {
		return func(dir string) error {
			path := filepath.Join(dir, name)
			return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600))
		}
	}
	for name, leave := range map[string]func(dir string) error{
		"nothing":            func(string) error { return nil },
		"the lock":           write("LOCK", "process 1"),
		"half a format file": write("format.tmp", "1"),
		"half a snapshot":    write("snap/0000000000000001.snap.db.tmp", "x"),
		"a snapshot, no log": func(dir string) error { return copyTo(dir, "snap", "snap") },
		"a damaged snapshot": write("snap/0000000000000001.snap.db", "x"),
		"wal.new":            func(dir string) error { return copyTo(dir, "wal.new", "wal") },
		"an empty wal.new":   func(dir string) error { return os.Mkdir(filepath.Join(dir, "wal.new"), 0o700) },
		"wal.new.tmp":        func(dir string) error { return copyTo(dir, "wal.new.tmp", "wal") },
		"a snapshot and wal.new": func(dir string) error {
			return errors.Join(copyTo(dir, "snap", "snap"), copyTo(dir, "wal.new", "wal"))
		},
		"all except the first start": func(dir string) error { return copyTo(dir, ".", ".") },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			must(t, leave(dir))
			d := openTestDir(t, dir)
			if !d.Exists() {
				must(t, d.Bootstrap(1, singleMember(), kv.NewClusterState()))
			}
			r, err := d.Load()
			must(t, err)
			if _, err := d.NextIncarnation(r.SeenIncarnation()); err != nil {
				t.Fatal(err)
			}
			d.mustSave(t, hardState(2, 1, 1), entry(r.Snap.Index+1, 2))
			if left, err := filepath.Glob(filepath.Join(dir, "*.new*")); err != nil || len(left) > 0 {
				t.Errorf("left %v, %v", left, err)
			}
			d.mustClose(t)
			d = openTestDir(t, dir)
			if r := d.mustLoad(t); len(r.Entries) != 1 {
				t.Errorf("%d entries after a restart, want 1", len(r.Entries))
			}
		})
	}
}

// Initial data can be large, so the first start does not read it back, and the store does not keep it in memory.
func TestInitialDataIsHandedOver(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	data := kv.NewClusterState()
	must(t, d.Bootstrap(1, singleMember(), data))
	if !d.Exists() {
		t.Error("after Bootstrap, Exists returned false, want true")
	}
	if loaded := d.mustLoad(t); loaded.State != data || loaded.Snap.Index != 1 {
		t.Errorf("loaded the data %p at index %d, want %p at index 1", loaded.State, loaded.Snap.Index, data)
	}
	if d.firstData != nil {
		t.Error("the store still refers to the data")
	}
}

// Initial data respects the disk reserve. An empty member can start without it, and its own snapshots can use it.
func TestBootstrapKeepsReserve(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	d.Reserve = 1 << 61
	data := kv.NewClusterState()
	data.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpPut, Key: "a"}}}, nil)
	err := d.Bootstrap(1, singleMember(), data)
	if !errors.Is(err, errs.DiskLow) || !strings.Contains(err.Error(), "create log in "+d.Dir) {
		t.Fatalf("with initial data: %v", err)
	}
	if left, err := os.ReadDir(d.SnapshotDir()); err != nil || len(left) != 0 || d.Exists() {
		t.Fatalf("files are left: %v, %v", left, err)
	}
	d.mustClose(t)
	d = openTestDir(t, d.Dir)
	d.Reserve = 1 << 61
	must(t, d.Bootstrap(1, singleMember(), kv.NewClusterState()))
	must(t, second(d.WriteSnapshot(SnapshotHeader{Index: 2, Term: 1, Members: singleMember()}, data)))
}

// The audit log may be a pipe, which takes no disk space.
func TestPipeNeedsNoReserve(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	defer w.Close()
	d := &Store{Dir: t.TempDir(), Reserve: 1 << 61}
	must(t, second(d.KeepReserve(w).Write([]byte("line"))))
}

// No snapshot deletes a file that an operator has left beside the log, so that file does not count toward its size.
func TestStrayFileIsNotLog(t *testing.T) {
	s, _ := newTestDir(t, t.TempDir())
	must(t, s.Close()) // an open log allocates its next segment in the background
	must(t, os.RemoveAll(s.LogDir()))
	must(t, os.Mkdir(s.LogDir(), 0o700))
	for name, size := range map[string]int{"0-0.wal": 1, "1-9.wal": 20, "0.tmp": 300, "0-0.wal.bak": 4000} {
		must(t, os.WriteFile(filepath.Join(s.LogDir(), name), make([]byte, size), 0o600))
	}
	files, err := s.Files()
	must(t, err)
	if files.Log != 321 {
		t.Errorf("the log has %d bytes, want 321, the total size of its segments", files.Log)
	}
}

// Raft treats a snapshot with index 0 as no snapshot.
func TestHeaderNeedsIndex(t *testing.T) {
	b, err := json.Marshal(SnapshotHeader{Term: 1, Members: singleMember()})
	must(t, err)
	if _, err := DecodeHeader(b); err == nil {
		t.Error("decoding a header without an index succeeded, want an error")
	}
}

// A file with a similar name is not a snapshot. It would look like a lost one, and could not be purged.
func TestStrayFileIsNotSnapshot(t *testing.T) {
	d := &Store{Dir: t.TempDir()}
	for _, name := range []string{"0000000000000001", "2.snap.db", "0000000000000003.snap.db"} {
		createFile(t, d.SnapshotDir(), name, 0)
	}
	if got, err := d.Snapshots(); err != nil || !slices.Equal(got, []uint64{3}) {
		t.Errorf("the snapshots are %v, %v; want only 3", got, err)
	}
}

// These sizes decide when a member rejects writes to keep room for its next snapshot. The current snapshot is the
// oldest complete one.
func TestFilesMeasuresSnapshotsAndDisk(t *testing.T) {
	d := &Store{Dir: t.TempDir()}
	for name, size := range map[string]int{"1.snap.db.tmp": 1, "2.snap.db": 20, "3.snap.db": 300} {
		createFile(t, d.SnapshotDir(), name, size)
	}
	files, err := d.Files()
	must(t, err)
	if files.Snapshot != 20 || files.NextSnapshot != 301 {
		t.Errorf("the snapshot has %d bytes and the next one %d, want 20 and 301", files.Snapshot, files.NextSnapshot)
	}
	if files.Free <= 0 || files.Size < files.Free {
		t.Errorf("%d of %d bytes are free, want part of the disk", files.Free, files.Size)
	}
}
