package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// times returns the times of the backups in dir, in the order in which they were written.
func times(t *testing.T, dir string) (all []string) {
	t.Helper()
	files, err := listBackups(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		all = append(all, f.Time.Format("2006-01-02 15"))
	}
	return all
}

func backUp(t *testing.T, s *Schedule) {
	t.Helper()
	if err := s.runOnce(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestFirstOfEachDayIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		for range 9*4 + 3 {
			backUp(t, s)
			time.Sleep(6 * time.Hour)
		}
		var want []string
		for day := 4; day <= 10; day++ {
			want = append(want, fmt.Sprintf("2000-01-%02d 00", day))
		}
		want = append(want, "2000-01-10 06", "2000-01-10 12")
		if got := times(t, s.Dir); !slices.Equal(got, want) {
			t.Errorf("the backups are %q, want %q", got, want)
		}
	})
}

// One backup with a wrong time does not cause the daily ones to be deleted. If the clock stays, they are not kept.
func TestClockJump(t *testing.T) {
	for name, year := range map[string]string{"forward": "1990", "backward": "2010"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := schedule(t.TempDir())
				for day := 1; day <= 5; day++ {
					write(t, s.Dir, named(day, fmt.Sprintf("%s010%dT000000", year, day)))
				}
				backUp(t, s)
				if got := times(t, s.Dir); len(got) != 6 {
					t.Errorf("after one backup: %q", got)
				}
				backUp(t, s)
				if got := times(t, s.Dir); !slices.Equal(got, []string{"2000-01-01 00", "2000-01-01 00"}) {
					t.Errorf("after two backups: %q", got)
				}
			})
		})
	}
}

// A member deletes the backups that nobody else would delete, but only when newer ones have taken their place.
func TestFormerBackups(t *testing.T) {
	old := named(1, "19991101T000000")
	ofMember2 := strings.Replace(old, "-3.", "-2.", 1)
	ofOtherCluster := strings.Replace(old, "abc", "def", 1)
	for name, c := range map[string]struct {
		file             string
		in, to           string // the directory of the file, and that of new backups
		replaced, mount  bool
		remainsAfterward bool
	}{
		"former member":            {file: ofMember2, in: "default", to: "default"},
		"former cluster":           {file: ofOtherCluster, in: "default", to: "default"},
		"former directory":         {file: old, in: "default", to: "shared"},
		"replaced member":          {file: ofMember2, in: "shared", to: "shared", replaced: true},
		"other member":             {file: ofMember2, in: "shared", to: "shared", remainsAfterward: true},
		"other cluster":            {file: ofOtherCluster, in: "shared", to: "shared", replaced: true, remainsAfterward: true},
		"mounted on the directory": {file: ofMember2, in: "default", to: "default", mount: true, remainsAfterward: true},
	} {
		t.Run(name, func(t *testing.T) {
			dirs := map[string]string{"default": t.TempDir(), "shared": t.TempDir()}
			s := schedule(dirs[c.to])
			s.DefaultDir = dirs["default"]
			if c.replaced {
				storeOf(s).members[0].Replaces = []uint64{2}
			}
			if !c.mount {
				s.Disk = &fakeDisk{dirs: []string{dirs["default"]}}
			}
			write(t, dirs[c.in], c.file)
			for _, want := range []bool{true, c.remainsAfterward} {
				backUp(t, s)
				if got := list(t, dirs[c.in]); slices.Contains(got, c.file) != want {
					t.Errorf("the files are %q; want the old one: %v", got, want)
				}
			}
			if got := times(t, s.Dir); len(got) < s.Keep {
				t.Errorf("the backups are %q", got)
			}
		})
	}
}

func TestLeftoverPartIsDeleted(t *testing.T) {
	s, _ := onDisk(t)
	write(t, s.Dir, "pontoon-backup-0000000000000abc-2.part", "notes.part")
	backUp(t, s)
	if got := list(t, s.Dir); len(got) != 2 || got[0] != "notes.part" {
		t.Errorf("the files are %q", got)
	}
}

// Dir may be DefaultDir under another name. Each backup then counts once, even if the member cannot tell that the
// directories are the same. It is listed by its path in Dir, which is how damaged backups are recorded.
func TestDefaultDirUnderAnotherName(t *testing.T) {
	for _, isRecognized := range []bool{true, false} {
		s := schedule(t.TempDir())
		s.DefaultDir = filepath.Join(t.TempDir(), "link")
		must(t, os.Symlink(s.Dir, s.DefaultDir))
		s.Disk = &fakeDisk{dirs: []string{s.DefaultDir}}
		s.local.Store(isRecognized) // false has the same effect as a failed stat
		write(t, s.Dir, named(1, "19991101T000000"))

		inDir, err := listBackups(t.Context(), s.Dir)
		must(t, err)
		got, err := s.deletable(t.Context(), inDir)
		must(t, err)
		if len(got) != 1 || got[0].Name != inDir[0].Name {
			t.Errorf("recognized: %t: the deletable backups are %v, want only %s", isRecognized, got, inDir[0].Name)
		}
	}
}
