package durable

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func content(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(name)
	must(t, err)
	return string(data)
}

// Nobody else can read the new file, even if another user has opened the earlier one.
func TestWriteFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "key.pem")
	must(t, os.WriteFile(name, nil, 0o666))
	earlier, err := os.Open(name)
	must(t, err)
	defer earlier.Close()

	must(t, WriteFile(name, []byte("private")))
	if text, err := io.ReadAll(earlier); err != nil || len(text) > 0 {
		t.Errorf("the earlier file contains %q, %v; want nothing", text, err)
	}
	info, err := os.Stat(name)
	must(t, err)
	if got := content(t, name); got != "private" || info.Mode() != 0o600 {
		t.Errorf("the file contains %q and has mode %v, want %q and -rw-------", got, info.Mode(), "private")
	}
}

func TestCommit(t *testing.T) {
	for _, c := range []struct {
		name    string
		options Options
		wantErr error
		want    string
	}{
		{"replace", Options{}, nil, "new"},
		{"exclusive", Options{Exclusive: true}, fs.ErrExist, "old"},
		{"the content cannot be synced", Options{SyncFile: func(*os.File) error { return syscall.EIO }}, syscall.EIO, "old"},
		{"the name cannot be synced", Options{SyncName: func(string) error { return syscall.EIO }}, syscall.EIO, "new"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			name := filepath.Join(dir, "file")
			must(t, os.WriteFile(name, []byte("old"), 0o600))
			temp, err := CreateTemp(name)
			must(t, err)
			_, err = temp.WriteString("new")
			must(t, err)

			if err := Commit(temp, name, c.options); !errors.Is(err, c.wantErr) {
				t.Errorf("Commit returned %v, want %v", err, c.wantErr)
			}
			if got := content(t, name); got != c.want {
				t.Errorf("the file contains %q, want %q", got, c.want)
			}
			if left, err := filepath.Glob(name + "*"); err != nil || !slices.Equal(left, []string{name}) {
				t.Errorf("the files are %q, %v; want no temporary file", left, err)
			}
		})
	}
}

func TestFollowLinks(t *testing.T) {
	t.Chdir(t.TempDir())
	must(t, os.MkdirAll("disk/backups", 0o700))
	must(t, os.WriteFile("disk/file", nil, 0o600))
	for link, target := range map[string]string{
		"link":            "disk/file",
		"chain":           "link",
		"dangling":        "disk/new",
		"backups":         "disk/backups",
		"disk/backups/up": "../file",
		"through":         "backups/../file",
		"loop":            "loop",
	} {
		must(t, os.Symlink(target, link))
	}

	for name, want := range map[string]string{
		"new":        "new",
		"disk/file":  "disk/file",
		"link":       "disk/file",
		"chain":      "disk/file",
		"dangling":   "disk/new",
		"backups/up": "disk/file",
		"through":    "disk/file",

		"backups/../backups/new": "disk/backups/new",
		"backups/../../disk/new": "disk/new",
	} {
		target, err := FollowLinks(name)
		must(t, err)
		must(t, WriteFile(target, []byte(name)))
		if got := content(t, want); got != name {
			t.Errorf("after a write to %s, %s contains %q, want %q", name, want, got, name)
		}
	}
	if got, err := FollowLinks("loop"); err == nil {
		t.Errorf("FollowLinks returned %q for a loop, want an error", got)
	}
}

// foreignLink describes a link that belongs to another user.
type foreignLink struct{ fs.FileInfo }

func (foreignLink) Name() string { return "link" }
func (foreignLink) Sys() any     { return &syscall.Stat_t{Uid: uint32(os.Geteuid()) + 1} }

func TestLinkOfAnotherUser(t *testing.T) {
	dir := t.TempDir()
	must(t, checkLinkOwner(dir, foreignLink{}))
	must(t, os.Chmod(dir, fs.ModeSticky|0o777))
	if err := checkLinkOwner(dir, foreignLink{}); err == nil || !strings.Contains(err.Error(), "another user's") {
		t.Errorf("in a shared directory, the error is %v, want a refusal", err)
	}
}
