package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The content of the small files. Later versions must still be able to read it.
func TestSmallFilesGolden(t *testing.T) {
	dir := t.TempDir()
	d := openTestDir(t, dir)
	// The format of operators who follow the hint in the error.
	must(t, os.WriteFile(filepath.Join(dir, "incarnation"), []byte("9000000000000000041\n"), 0o600))
	incarnation, err := d.NextIncarnation(0)
	if err != nil || incarnation < 9000000000000000042 {
		t.Errorf("incarnation %d, %v", incarnation, err)
	}
	a := &recoveryFile{Term: 7, Cluster: 0xfedcba9876543211, Member: 3, Number: 2, Moved: true}
	must(t, d.writeRecovery(a))
	for name, want := range map[string]string{
		"format":      addChecksum(fmt.Sprint(format)),
		"incarnation": addChecksum(fmt.Sprint(incarnation)),
		"starts":      addChecksum(fmt.Sprint(9000000000000000041, " ", incarnation)),
		"recovering":  `{"term":7,"cluster_id":"18364758544493064721","member_id":"3","n":2,"moved":true} 2a26e7ea` + "\n",
	} {
		if b, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(b) != want {
			t.Errorf("%s: %q, %v; want %q", name, b, err, want)
		}
	}
}

// If the disk fails while a small file is read or written, the error wraps ErrDisk and names the
// file.
func TestSmallFilesDiskFails(t *testing.T) {
	for name, start := range map[string]func(*Store) error{
		"incarnation":     func(d *Store) error { _, err := d.NextIncarnation(0); return err },
		"incarnation.tmp": func(d *Store) error { _, err := d.NextIncarnation(0); return err },
		"synced":          func(d *Store) error { return d.openMark() },
	} {
		d := openTestDir(t, t.TempDir())
		// A directory can be opened, but not read or written.
		must(t, os.Mkdir(filepath.Join(d.Dir, name), 0o700))
		if err := start(d); !errors.Is(err, ErrDisk) || !strings.Contains(err.Error(), name) {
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
func TestMemberNumber(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	number := func() uint64 {
		n, err := d.MemberNumber()
		if err != nil || n == 0 {
			t.Fatal(n, err)
		}
		return n
	}
	first := number()
	if again := number(); again != first {
		t.Errorf("%d, then %d", first, again)
	}
	must(t, os.WriteFile(d.NumberPath(), []byte("12 3"), 0o600))
	if again := number(); again == first || again == 12 {
		t.Errorf("%d, although the file was damaged", again)
	}
}
