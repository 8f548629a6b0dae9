package storage

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"pontoon/internal/testing/disktest"
)

func TestInspectRefusesRunningMember(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		if _, _, err := Inspect(d.Dir, 1, quietLog); err == nil || !strings.Contains(err.Error(), "in use by process") {
			t.Error(err)
		}
	})
	d.mustClose(t)
	_, _, err := Inspect(d.Dir, 1, quietLog)
	must(t, err)
}

// Inspect tells an operator which member to recover from. It must not hide a loss or existing data, must not read
// partially replaced files, and must not change anything.
func TestInspect(t *testing.T) {
	remove := func(names ...string) func(*Store) {
		return func(d *Store) {
			for _, name := range names {
				must(t, os.RemoveAll(filepath.Join(d.Dir, name)))
			}
		}
	}
	create := func(name string) func(*Store) {
		return func(d *Store) { must(t, os.Mkdir(filepath.Join(d.Dir, name), 0o700)) }
	}
	moveLog := func(d *Store) { must(t, os.Rename(d.LogDir(), d.oldWAL())) }
	replace := func(d *Store) {
		d.mustRetire(t)
		must(t, d.Succeed(4, withSuccessor(t, threeMembers(), 1)))
	}
	join := func(d *Store) {
		replace(d)
		must(t, d.DeleteOldFiles())
	}
	intact, _ := writeLagging(t, 20, false)
	for name, x := range map[string]struct {
		prepare  func(*Store)
		last     uint64
		lostData bool
		err      error
	}{
		"intact":                   {remove(), 20, false, nil},
		"after an installation":    {create("wal.old"), 20, false, nil},
		"damaged":                  {remove("starts"), 20, true, nil},
		"without a log":            {remove("wal"), 1, true, nil},
		"retired":                  {func(d *Store) { d.mustRetire(t) }, 20, true, nil},
		"a successor without data": {replace, 20, true, nil},
		"joined, without data":     {join, 0, false, ErrNoData},
		"new":                      {remove("wal", "synced"), 0, false, ErrNoData},
		"forcing a new cluster":    {create("alone"), 0, false, ErrRefused},
		"moving its old files":     {create("old.tmp"), 0, false, ErrRefused},
		"installing a snapshot":    {moveLog, 0, false, ErrRefused},
	} {
		d := openTestDir(t, disktest.Copy(t, intact))
		x.prepare(d)
		d.mustClose(t)
		before := describeFiles(t, d.Dir)
		loaded, lostData, err := Inspect(d.Dir, d.id, quietLog)
		var last uint64
		if loaded != nil {
			last = loaded.Last()
		}
		if last != x.last || lostData != x.lostData || !errors.Is(err, x.err) {
			t.Errorf("%s: Inspect returned %d, %t, %v; want %d, %t, %v",
				name, last, lostData, err, x.last, x.lostData, x.err)
		}
		if after := describeFiles(t, d.Dir); !maps.Equal(after, before) {
			t.Errorf("%s: the directory changed from %q to %q", name, before, after)
		}
	}
}
