package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// A member must find its data under either name, or refuse to start. It must never start empty next to its data.
func TestDataDirLayouts(t *testing.T) {
	withFiles := func(subdir, names string) string {
		dir := t.TempDir()
		if err := os.MkdirAll(filepath.Join(dir, subdir), 0o700); err != nil {
			t.Fatal(err)
		}
		for name := range strings.FieldsSeq(names) {
			if err := os.WriteFile(filepath.Join(dir, subdir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return dir
	}

	for _, names := range []string{"starts", "wal snap", "wal synced"} { // the other files may have been deleted
		dir := withFiles("member/pontoon", names)
		for _, args := range [][]string{{"--data-dir", dir}, {"etcd", "--data-dir", dir}} {
			c, err := Parse(args, nil)
			if err != nil || c.DataDir != filepath.Join(dir, "member", "pontoon") || c.FlagDataDir() != dir {
				t.Errorf("%q with only %s: the data is in %s: %v", args, names, c.DataDir, err)
			}
		}
	}

	for _, names := range []string{"format", "wal snap", "snap synced"} {
		dir := withFiles("", names)
		if c, err := Parse([]string{"--data-dir", dir}, nil); err != nil || c.DataDir != dir || c.EtcdDir != "" {
			t.Errorf("with Pontoon's flags and only %s, the data is in %s: %v", names, c.DataDir, err)
		}
		_, err := Parse([]string{"etcd", "--data-dir", dir}, nil)
		wantUsageError(t, "etcd's settings and only "+names, err, "move them to")
	}

	_, err := Parse([]string{"etcd", "--data-dir", withFiles("snap", "db ../wal")}, nil)
	wantUsageError(t, "etcd's member directory", err, "contains etcd's wal and snap")

	if _, err := Parse([]string{"etcd", "--data-dir", withFiles("member/pontoon", "starts ../../format")}, nil); err != nil {
		t.Errorf("with a stray format file next to member, Parse returned %v, want no error", err)
	}

	for _, name := range []string{"wal", "snap"} {
		if _, err := Parse([]string{"etcd", "--data-dir", withFiles("", name)}, nil); err != nil {
			t.Errorf("with etcd's settings and another program's %s, Parse returned %v, want no error", name, err)
		}
	}
}

// Only a missing file means that a layout is not in use. A symlink loop makes stat fail, even for root.
func TestUnknownLayout(t *testing.T) {
	for _, name := range []string{"member", "format", "wal"} {
		dir := t.TempDir()
		if err := os.Symlink(name, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
		_, err := Parse([]string{"etcd", "--data-dir", dir}, nil)
		wantUsageError(t, "unreadable "+name, err, syscall.ELOOP.Error())
	}
}

// With etcd's settings, a new member uses PONTOON_DATA_DIR, and an existing one never starts empty because of it.
func TestDataDirVariableWithEtcdSettings(t *testing.T) {
	for _, x := range []struct {
		existing []string // directories
		links    []string // links to a directory that is missing, for example because it is not mounted
		flags    []string
		want     string // the data directory; empty if the member must refuse to start
	}{
		{want: "volume"},
		{existing: []string{"volume/member"}, want: "volume"},
		{existing: []string{"default.etcd"}, want: "default.etcd"},
		{existing: []string{"default.etcd", "volume/member"}},
		{existing: []string{"volume/default.etcd"}},
		{existing: []string{"volume/default.etcd"}, flags: []string{"--data-dir", "chosen"}, want: "chosen"},
		{links: []string{"default.etcd"}, want: "default.etcd"},
		{existing: []string{"volume"}, links: []string{"volume/default.etcd"}},
		{existing: []string{"default.etcd", "volume"}, links: []string{"volume/member"}},
	} {
		t.Chdir(t.TempDir())
		for _, dir := range x.existing {
			if err := os.MkdirAll(dir, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		for _, link := range x.links {
			if err := os.Symlink("missing", link); err != nil {
				t.Fatal(err)
			}
		}
		c, err := Parse(append([]string{"etcd"}, x.flags...), []string{"PONTOON_DATA_DIR=volume"})
		if x.want == "" {
			wantUsageError(t, fmt.Sprint(x.existing, x.links), err, "choose one with --data-dir")
		} else if err != nil || c.FlagDataDir() != x.want {
			t.Errorf("%+v: the data is in %s (%v), want %s", x, c.FlagDataDir(), err, x.want)
		}
	}
}
