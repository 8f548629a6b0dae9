package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"pontoon/internal/base/flagname"
)

// A directory in another format is refused before anything in it is created, changed or cleaned up.
func TestOtherFormatIsRefused(t *testing.T) {
	for name, x := range map[string]struct{ file, content, want string }{
		"only a log": {"wal/0.wal", "x", "format is missing"},
		"a lost log": {"synced", "x", "format is missing"},
		"etcd's log": {"member/wal/0.wal", "x", "etcd's member directory"},
		"etcd's db":  {"member/snap/db", "x", "etcd's member directory"},
		"unrelated":  {formatFile, "text\n", "check --data-dir"},
		"older":      {formatFile, addChecksum(strconv.Itoa(Format12 - 1)), "docs/reference/upgrades.md"},
		"newer":      {formatFile, addChecksum(strconv.Itoa(CurrentFormat + 1)), "install the newer version"},
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, x.file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(x.content), 0o600),
			os.WriteFile(filepath.Join(dir, "starts.tmp"), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		before := describeFiles(t, dir)
		if _, err := Open(dir, 1, flagname.Pontoon, quietLog); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), x.want) {
			t.Errorf("%s: %v, want a refusal with %q", name, err, x.want)
		}
		if after := describeFiles(t, dir); !maps.Equal(after, before) {
			t.Errorf("%s: the directory changed from %q to %q", name, before, after)
		}
	}
}

// etcd's member directory also has a log and no format file, but the refusal must not suggest creating one there.
func TestEtcdMemberDirectoryIsRefused(t *testing.T) {
	dir := t.TempDir()
	must(t, makeDir(filepath.Join(dir, "wal")))
	must(t, makeDir(filepath.Join(dir, "snap", "db")))
	const want = "set --data-dir to its parent"
	if _, err := Open(dir, 1, flagname.Pontoon, quietLog); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), want) {
		t.Errorf("Open returned %v, want a refusal with %q", err, want)
	}
}

// describeFiles returns the size and modification time of dir and of everything in it.
func describeFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	if err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			files[path] = fmt.Sprint(info.Size(), info.ModTime())
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return files
}

// A damaged format file is reported, not replaced, because the data may be in another format.
func TestDamagedFormatIsKept(t *testing.T) {
	for _, deleted := range []string{"", "LOCK wal", "LOCK synced", "wal synced"} {
		d, _ := newTestDir(t, t.TempDir())
		d.mustClose(t)
		must(t, os.WriteFile(filepath.Join(d.Dir, formatFile), []byte("13 00000000\n"), 0o600))
		for name := range strings.FieldsSeq(deleted) {
			must(t, os.RemoveAll(filepath.Join(d.Dir, name)))
		}
		if _, err := openTestDir(t, d.Dir).Load(); !errors.Is(err, ErrDamaged) {
			t.Errorf("after deleting %q, Load returned %v, want %v", deleted, err, ErrDamaged)
		}
	}
}

// Other databases also have a file named LOCK. It must not make pontoon recover open their directories.
func TestLockOfAnotherProgram(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, lockFile), nil, 0o600))
	if _, err := StatMemberFile(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("StatMemberFile returned %v, want %v", err, fs.ErrNotExist)
	}
}
