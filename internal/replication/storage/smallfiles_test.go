package storage

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/data/kv"
)

// The content of the small files. A change requires a new format number.
func TestSmallFilesGolden(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	d.FlagID = 2
	table := singleMember()
	table.ClusterID = 0xfedcba9876543211
	must(t, d.Bootstrap(1, table, kv.NewClusterState()))
	d.mustRetire(t)
	for name, want := range map[string]string{
		"format":  `13 813e4763`,
		"starts":  `[{"Incarnation":0,"Writes":0}] 05e04589`,
		"retired": `{"cluster_id":"18364758544493064721","member_id":"1","flag_id":"2","reason":"lost"} f3795b02`,
	} {
		if b, err := os.ReadFile(filepath.Join(d.Dir, name)); err != nil || string(b) != want+"\n" {
			t.Errorf("%s: %q, %v; want %q", name, b, err, want)
		}
	}
}

// If the disk fails while a small file is written, the error wraps ErrDisk and names the file. The member must then stop,
// so the error does not wrap ErrRetired.
func TestSmallFilesDiskFails(t *testing.T) {
	for name, write := range map[string]func(*Store) error{
		"starts.tmp":  func(d *Store) error { return second(d.NextIncarnation(0)) },
		"synced.tmp":  func(d *Store) error { return d.openMark(d.mark) },
		"retired.tmp": func(d *Store) error { return d.Retire(errLost) },
	} {
		d, _ := newTestDir(t, t.TempDir())
		// A directory can be opened, but not read or written.
		must(t, os.Mkdir(filepath.Join(d.Dir, name), 0o700))
		if err := write(d); !errors.Is(err, ErrDisk) || errors.Is(err, ErrRetired) || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzVerifyChecksum(f *testing.F) {
	f.Add([]byte(addChecksum("12")))
	f.Add([]byte(addChecksum("")))
	f.Add([]byte("12\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if line, err := verifyChecksum(b); err == nil && addChecksum(line) != string(b) {
			t.Errorf("%q is read as %q, which is encoded differently", b, line)
		}
	})
}

// The instance ID is kept across restarts, and replaced if its file is damaged.
func TestInstanceID(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	instanceID := func() uint64 {
		n, err := d.InstanceID()
		if err != nil || n == 0 {
			t.Fatal(n, err)
		}
		return n
	}
	first := instanceID()
	if again := instanceID(); again != first {
		t.Errorf("%d, then %d", first, again)
	}
	must(t, os.WriteFile(d.InstanceIDPath(), []byte("12 3"), 0o600))
	if again := instanceID(); again == first || again == 12 {
		t.Errorf("%d, although the file was damaged", again)
	}
}

// A failed move is reported, because the caller would otherwise delete or replace the only copy.
func TestMoveFails(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	createFile(t, from, "wal/0.wal", 1)
	createFile(t, to, "wal/1.wal", 1)
	if err := move("wal", from, to); err == nil {
		t.Error("moving a directory onto another one succeeded, want an error")
	}
}
