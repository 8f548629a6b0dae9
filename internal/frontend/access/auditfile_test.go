package access

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// After a rotation, lines go to the file that the path names. The old file is closed, so that its space can be freed.
func TestAuditFileFollowsItsPath(t *testing.T) {
	rename := func(path string) error { return os.Rename(path, path+".1") }
	for name, rotate := range map[string]func(path string) error{
		"renamed":             rename,
		"renamed and created": func(path string) error { return errors.Join(rename(path), os.WriteFile(path, nil, 0o600)) },
		"deleted":             os.Remove,
		"truncated":           func(path string) error { return os.Truncate(path, 0) },
	} {
		path := filepath.Join(t.TempDir(), "audit.log")
		var used []*os.File
		f, err := OpenAuditFile(path, func(f *os.File) io.Writer {
			used = append(used, f)
			return f
		})
		if err != nil {
			t.Fatal(err)
		}
		_, firstErr := io.WriteString(f, "before\n")
		rotateErr := rotate(path)
		_, secondErr := io.WriteString(f, "after\n")
		if err := errors.Join(firstErr, rotateErr, secondErr, f.Close()); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != "after\n" {
			t.Errorf("%s: the file contains %q (%v), want the line that was written after the rotation", name, got, err)
		}
		if err := used[0].Close(); !errors.Is(err, os.ErrClosed) {
			t.Errorf("%s: closing the first file again returned %v, want %v", name, err, os.ErrClosed)
		}
	}
}

// Write fails if it cannot recreate a deleted file, and the next Write tries again.
func TestAuditFileReportsMissingDirectory(t *testing.T) {
	dir := t.TempDir()
	f, err := OpenAuditFile(filepath.Join(dir, "audit.log"), func(f *os.File) io.Writer { return f })
	if err := errors.Join(err, os.RemoveAll(dir)); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.WriteString(f, "lost\n"); err == nil {
		t.Error("a write succeeded without the directory, want an error")
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(f, "kept\n"); err != nil {
		t.Errorf("a write returned %v although the directory is back, want success", err)
	}
}

// fullDisk is a writer that has reached the disk reserve.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

func TestAuditFileKeepsDiskReserve(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	f, err := OpenAuditFile(path, func(*os.File) io.Writer { return fullDisk{} })
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.WriteString(f, "dropped\n"); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a write at the disk reserve returned %v, want %v", err, syscall.ENOSPC)
	}
	if got, err := os.ReadFile(path); err != nil || len(got) > 0 {
		t.Errorf("the file contains %q (%v), want nothing", got, err)
	}
}
