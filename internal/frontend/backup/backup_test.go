package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/replication/storage"
)

// run runs a schedule for d, and returns the files that exist then. In a synctest bubble, time starts at midnight.
func run(t *testing.T, s *Schedule, d time.Duration) []string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	s.Run(ctx)
	return list(t, s.Dir)
}

func list(t *testing.T, dir string) (names []string) {
	t.Helper()
	all, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range all {
		names = append(names, f.Name())
	}
	return names
}

func export(_ context.Context, w io.Writer) error {
	_, err := io.WriteString(w, `{"key":"k","value":"v"}`+"\n"+`{"end":true,"items":1,"revision":7}`+"\n")
	return err
}

// fakeStore has no data, so its schedule needs a Write function other than Export.
type fakeStore struct {
	frontend.Store
	members    []membership.Member
	keys       func() int
	catchUpErr error
}

func (f *fakeStore) CatchUp(context.Context) error { return f.catchUpErr }
func (f *fakeStore) Summary() replica.Summary      { return replica.Summary{Keys: f.keys()} }
func (f *fakeStore) Leader() uint64                { return 3 }
func (f *fakeStore) Table() *membership.Table      { return &membership.Table{Members: f.members} }

func storeOf(s *Schedule) *fakeStore { return s.Store.(*fakeStore) }

// schedule returns a schedule for a store with one key, whose data is on another disk than dir.
func schedule(dir string) *Schedule {
	return &Schedule{
		Dir:     dir,
		Every:   time.Hour,
		Keep:    2,
		Secrets: func() []secret.Secret { return nil },
		Cluster: 0xabc,
		Member:  3,
		Store:   &fakeStore{members: []membership.Member{{ID: 3}}, keys: func() int { return 1 }},
		Write:   export,
		Disk:    &fakeDisk{},
		Log:     zap.NewNop(),
	}
}

// named returns the name of a backup by schedule; at is its time, or the part that differs from midnight of the day on
// which synctest begins.
func named(number int, at string) string {
	if len(at) < 8 {
		at = "20000101T" + at
	}
	return fmt.Sprintf("pontoon-backup-%08d-%sZ-revision-7-keys-1-0000000000000abc-3.ndjson", number, at)
}

// write creates files with a complete backup.
func write(t *testing.T, dir string, names ...string) {
	t.Helper()
	var b strings.Builder
	if err := export(t.Context(), &b); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(b.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestNewestAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		want := []string{named(1, "000000"), named(3, "020000"), named(4, "030000")} // the first is that of its day
		if got := run(t, s, 3*time.Hour+time.Minute); !slices.Equal(got, want) {
			t.Errorf("files after three hours: %q, want %q", got, want)
		}
		if got := s.Last().UTC().Hour(); got != 3 {
			t.Errorf("the newest backup was started at hour %d, want 3", got)
		}
		again := schedule(s.Dir) // the member restarts at 3:01
		if got := run(t, again, 58*time.Minute); !slices.Equal(got, want) || !again.Last().Equal(s.Last()) {
			t.Errorf("a restart changed the schedule: %q, the newest of %v", got, again.Last())
		}
		if got := run(t, again, 2*time.Minute); got[2] != named(5, "040000") {
			t.Errorf("files after four hours: %q", got)
		}
	})
}

// Each member deletes only its own files, even if another cluster has a member with the same ID.
func TestSharedDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		foreign := []string{
			"notes.txt", "pontoon-3-20000101T000000Z.ndjson", "pontoon-3.part", "pontoon-backup-1-3.ndjson",
			"pontoon-backup-00000001-20000101T000000Z-revision-1-keys-1-0000000000000abc-33.ndjson",
			"pontoon-backup-00000002-20000101T000000Z-revision-1-keys-1-0000000000000abd-3.ndjson",
		}
		write(t, dir, foreign...)
		got := run(t, schedule(dir), 5*time.Hour+time.Minute)
		for _, name := range foreign {
			if !slices.Contains(got, name) {
				t.Errorf("%s was deleted", name)
			}
		}
		if len(got) != len(foreign)+3 || !slices.Contains(got, named(8, "050000")) {
			t.Errorf("the files are %q", got)
		}
	})
}

// If clocks were wrong, the backups that were written last are kept, whatever their times are. A time in the future
// does not count for the metric.
func TestWrongClock(t *testing.T) {
	midnight := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // when synctest begins
	for name, c := range map[string]struct {
		before []string      // times of the existing backups, in the order in which they were written
		first  time.Duration // when the next one is written, after midnight
		last   time.Time     // of the newest backup until then
	}{
		"was ahead":      {[]string{"20280103T000000", "20280101T000000"}, interval, time.Unix(0, 0)},
		"was ahead once": {[]string{"19991231T220000", "20280102T000000"}, interval, midnight.Add(-2 * time.Hour)},
		"was behind":     {[]string{"19991231T233000", "19700102T000000"}, 0, time.Time{}},
		"is behind until it is set": {
			[]string{"19991231T233000", "000030"}, time.Hour + 30*time.Second, midnight.Add(30 * time.Second),
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := schedule(t.TempDir())
				for i, at := range c.before {
					write(t, s.Dir, named(i+1, at))
				}
				before := list(t, s.Dir)
				go s.Run(t.Context())
				if c.first > 0 {
					time.Sleep(c.first - time.Second)
					if got := list(t, s.Dir); !slices.Equal(got, before) || !s.Last().Equal(c.last) {
						t.Errorf("after %v, the files are %q, the newest of %v", c.first-time.Second, got, s.Last())
					}
					time.Sleep(time.Second)
				}
				synctest.Wait()
				want := []string{before[1], named(3, midnight.Add(c.first).Format("150405"))}
				if strings.HasPrefix(c.before[0], "19991231") { // the first one of yesterday
					want = slices.Insert(want, 0, before[0])
				}
				if got := list(t, s.Dir); !slices.Equal(got, want) || !s.Last().Equal(midnight.Add(c.first)) {
					t.Errorf("after %v, the files are %q, the newest of %v", c.first, got, s.Last())
				}
			})
		})
	}
}

// If the newest backup is deleted or damaged, Last shows it within a minute, and a new one is written.
func TestLostBackup(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"deleted":           os.Remove,
		"truncated":         func(path string) error { return os.Truncate(path, 10) },
		"directory deleted": func(path string) error { return os.RemoveAll(filepath.Dir(path)) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := schedule(filepath.Join(t.TempDir(), "backups"))
				var failing atomic.Bool
				s.Write = func(ctx context.Context, w io.Writer) error {
					if failing.Load() {
						return errors.New("no leader")
					}
					return export(ctx, w)
				}
				go s.Run(t.Context())
				time.Sleep(2*time.Hour + 30*time.Second)
				if err := damage(filepath.Join(s.Dir, named(3, "020000"))); err != nil {
					t.Fatal(err)
				}
				failing.Store(true)
				time.Sleep(time.Minute)
				want := time.Unix(0, 0)
				if name != "directory deleted" {
					want = time.Date(2000, 1, 1, 1, 0, 0, 0, time.UTC)
				}
				if !s.Last().Equal(want) || s.Failures() == 0 {
					t.Errorf("the newest backup is of %v, want %v; %d failures", s.Last(), want, s.Failures())
				}
				failing.Store(false)
				time.Sleep(time.Minute)
				if got := s.Last().UTC().Format("150405"); got != "020200" {
					t.Errorf("the new backup was started at %s", got)
				}
				complete := []string{named(1, "000000"), named(2, "010000"), named(4, "020200")}
				if name == "truncated" && !slices.Equal(list(t, s.Dir), complete) {
					t.Errorf("the damaged backup was kept instead of a complete one: %q", list(t, s.Dir))
				}
			})
		})
	}
}

// Another user may have created the temporary file, to read the backup through it or to have another file overwritten.
func TestPrecreatedFile(t *testing.T) {
	s := schedule(t.TempDir())
	part, victim := filepath.Join(s.Dir, "pontoon-backup-0000000000000abc-3.part"), filepath.Join(t.TempDir(), "victim")
	if err := errors.Join(os.WriteFile(victim, []byte("precious"), 0o666), os.Symlink(victim, part)); err != nil {
		t.Fatal(err)
	}
	if err := s.runOnce(t.Context()); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(victim); string(b) != "precious" {
		t.Errorf("the other file contains %q, %v", b, err)
	}
	info, err := os.Lstat(filepath.Join(s.Dir, list(t, s.Dir)[0]))
	if err != nil || info.Mode() != 0o600 {
		t.Errorf("the backup: %v, %v", info.Mode(), err)
	}
}

// Backups of the same second get different names, and the later one is kept.
func TestSameSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		for range 4 {
			if err := s.runOnce(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		want := []string{named(1, "000000"), named(3, "000000"), named(4, "000000")}
		if got := list(t, s.Dir); !slices.Equal(got, want) {
			t.Errorf("the files are %q, want %q", got, want)
		}
	})
}

// A failed or incomplete backup leaves no file behind, deletes no older backup, and is retried.
func TestFailedBackup(t *testing.T) {
	for name, fault := range map[string]func(io.Writer) error{
		"error": func(io.Writer) error { return errors.New("no space left") },
		"cut":   func(w io.Writer) error { _, err := fmt.Fprintln(w, `{"key":"k"}`); return err },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := schedule(t.TempDir())
				s.Keep = 1
				if got := run(t, s, time.Minute); len(got) != 1 {
					t.Fatalf("files: %q, want one", got)
				}
				before, tries := s.Last(), int64(0)
				s.Write = func(_ context.Context, w io.Writer) error { tries++; return fault(w) }
				if got := run(t, s, time.Hour+90*time.Second); len(got) != 1 || !s.Last().Equal(before) {
					t.Errorf("files after failures: %q, the newest of %v", got, s.Last())
				}
				if tries < 2 || s.Failures() != tries {
					t.Errorf("%d attempts, want at least 2; %d failures", tries, s.Failures())
				}
				s.Write = export
				if got := run(t, s, 2*time.Minute); len(got) != 2 || !s.Last().After(before) {
					t.Errorf("files after a successful retry: %q, the newest of %v", got, s.Last())
				}
			})
		})
	}
}

// If a backup is stopped while it is being verified, the older one remains, and no temporary file.
func TestStopWhileVerifying(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, "all.ndjson")
	before, err := os.Stat(filepath.Join(dir, "all.ndjson"))
	if err != nil {
		t.Fatal(err)
	}
	temp, err := os.CreateTemp(dir, "")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	_, err = Save(ctx, temp, temp, filepath.Join(dir, "all.ndjson"), Content{
		Write: func(ctx context.Context, w io.Writer) error {
			defer stop()
			return export(ctx, w)
		}})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("Save returned %v, want %v", err, context.Canceled)
	}
	after, err := os.Stat(filepath.Join(dir, "all.ndjson"))
	if err != nil {
		t.Fatalf("could not find the previous backup: %v", err)
	}
	if !os.SameFile(before, after) {
		t.Error("the canceled backup replaced the previous one")
	}
	if files := list(t, dir); len(files) != 1 {
		t.Errorf("the files are %q, want only the previous backup", files)
	}
}

// A backup is verified again after any change, even if its size or modification time stays the same.
func TestChangedBackupIsVerified(t *testing.T) {
	for name, c := range map[string]struct {
		suffix string        // of the file that is written, and then renamed to the backup
		later  time.Duration // added to the modification time
		cut    int64         // subtracted from the size
	}{"overwritten": {"", time.Minute, 0}, "replaced": {".new", 0, 0}, "truncated": {"", 0, 1}} {
		s := schedule(t.TempDir())
		if err := s.runOnce(t.Context()); err != nil {
			t.Fatal(err)
		}
		path, info := s.verified.Name, s.verified.info
		err := errors.Join(
			os.WriteFile(path+c.suffix, make([]byte, info.Size()-c.cut), 0o600),
			os.Rename(path+c.suffix, path),
			os.Chtimes(path, time.Time{}, info.ModTime().Add(c.later)))
		if err != nil {
			t.Fatal(err)
		}
		if wait := s.untilDue(t.Context(), 0); wait > 0 {
			t.Errorf("%s: the next backup is not due for %v", name, wait)
		}
	}
}

// A damaged backup is replaced immediately, even if the one before it is recent.
func TestDamagedBackupIsReplacedImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		write(t, s.Dir, named(1, "19991231T235000"))
		if err := os.WriteFile(filepath.Join(s.Dir, named(2, "19991231T235500")), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		want := []string{named(1, "19991231T235000"), named(3, "000000")}
		if got := run(t, s, time.Second); !slices.Equal(got, want) {
			t.Errorf("the files are %q, want %q", got, want)
		}
	})
}

// A backup that is interrupted because the member stops must not cause an alert.
func TestStopIsNotAFailure(t *testing.T) {
	s := schedule(t.TempDir())
	ctx, stop := context.WithCancel(t.Context())
	s.Write = func(context.Context, io.Writer) error { stop(); return ctx.Err() }
	s.Run(ctx)
	if s.Failures() != 0 {
		t.Errorf("the schedule counts %d failures after a stop, want 0", s.Failures())
	}
}

// A member that stops while it is verifying its backups must not report them as unusable.
func TestStopIsNotDamage(t *testing.T) {
	s := schedule(t.TempDir())
	write(t, s.Dir, named(1, "000000"), named(2, "010000"))
	core, logs := observer.New(zap.WarnLevel)
	s.Log = zap.New(core)

	ctx, stop := context.WithCancel(t.Context())
	stop()
	s.untilDue(ctx, 0)
	for _, line := range logs.All() {
		t.Errorf("logged %q: %v", line.Message, line.ContextMap())
	}
}

// Data that arrives after a first test key is backed up within a minute, also after a restart. Keys that return after a
// large delete cause no early backups.
func TestEarlyBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for i, step := range []struct {
			keys    int
			runs    time.Duration
			backups int
		}{
			{1, 10 * time.Second, 1},
			{20, 40 * time.Second, 1},
			{20, 20 * time.Second, 2},
			{39, 10 * time.Minute, 2},
			{1, time.Hour, 3},
			{20, 10 * time.Minute, 3},
			{40, time.Second, 4},
		} {
			s := schedule(dir)
			s.Keep = 7
			storeOf(s).keys = func() int { return step.keys }
			s.Write = func(_ context.Context, w io.Writer) error {
				lines := strings.Repeat(`{"key":"k","value":"v"}`+"\n", step.keys)
				_, err := fmt.Fprintf(w, `%s{"end":true,"items":%d,"revision":7}`+"\n", lines, step.keys)
				return err
			}
			if got := run(t, s, step.runs); len(got) != step.backups {
				t.Fatalf("step %d: the files are %q, want %d", i, got, step.backups)
			}
		}
	})
}

// An empty store causes no writes to the disk and no log messages, even without a leader.
func TestEmptyStoreIsQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		parent := t.TempDir()
		s := schedule(filepath.Join(parent, "backups"))
		core, logs := observer.New(zap.DebugLevel)
		s.Log = zap.New(core)
		storeOf(s).keys = func() int { return 0 }
		storeOf(s).catchUpErr = errors.New("no leader")
		go s.Run(t.Context())
		time.Sleep(10 * time.Minute)
		if got := list(t, parent); len(got) > 0 || logs.Len() > 0 {
			t.Errorf("the files are %q; logged %v", got, logs.All())
		}
	})
}

// A backup that would use the disk reserve fails, and leaves no file.
func TestBackupKeepsReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		s.Disk = &storage.Store{Dir: s.Dir, Reserve: 1 << 61}
		if got := run(t, s, time.Second); len(got) != 0 || s.Failures() != 1 {
			t.Errorf("files: %q; %d failures", got, s.Failures())
		}
	})
}

// The second of three members starts each backup a third of the interval later than the first member would.
func TestBackupsAreStaggered(t *testing.T) {
	for name, c := range map[string]struct {
		every    time.Duration
		existing string        // the time of an earlier backup
		growsAt  time.Duration // when the store doubles
		want     string        // the starts of the next two backups
	}{
		"overdue":  {time.Hour, "19991231T120000", 9 * time.Hour, "[20s 1h0m20s]"},
		"doubled":  {time.Hour, "19991231T235000", 30 * time.Second, "[1m20s 2m20s]"},
		"frequent": {3 * time.Second, "19991231T120000", 9 * time.Hour, "[1s 4s]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			s := schedule(t.TempDir())
			write(t, s.Dir, named(1, c.existing))
			s.Every = c.every
			storeOf(s).members = []membership.Member{{ID: 1}, {ID: 3}, {ID: 4}}
			storeOf(s).keys = func() int { return 1 + int(time.Since(began)/c.growsAt) }
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			var starts []time.Duration
			s.Write = func(ctx context.Context, w io.Writer) error {
				starts = append(starts, time.Since(began))
				if len(starts) == 2 {
					stop()
				}
				return export(ctx, w)
			}
			s.Run(ctx)
			if fmt.Sprint(starts) != c.want {
				t.Errorf("%s: backups started after %v, want %s", name, starts, c.want)
			}
		})
	}
}

// A large backup is synced before it is complete. The file is closed here, so that the first sync fails.
func TestBackupIsSyncedWhileWritten(t *testing.T) {
	temp, err := os.CreateTemp(t.TempDir(), "")
	if err := errors.Join(err, temp.Close()); err != nil {
		t.Fatal(err)
	}
	line := `{"key":"k","value":"` + strings.Repeat("v", 1<<20) + `"}` + "\n"
	var writeErr error
	content := Content{Write: func(_ context.Context, w io.Writer) error {
		_, writeErr = io.WriteString(w, strings.Repeat(line, 6))
		return writeErr
	}}
	_, err = Save(t.Context(), temp, io.Discard, temp.Name()+".ndjson", content)
	if writeErr == nil {
		t.Errorf("6 MiB were written without a sync; the result is %v", err)
	}
}

// A backup that fails after its data was written is retried less and less often. Other failures are retried quickly.
func TestPauseAfterFailedBackups(t *testing.T) {
	for name, x := range map[string]struct {
		written int       // bytes before the failure
		want    []float64 // minutes between attempts; the seventh one succeeds
	}{
		"at the start": {0, []float64{1, 1, 1, 1, 1, 1, 120, 1}},
		"at the end":   {4 << 20, []float64{2, 4, 8, 16, 30, 30, 120, 2}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := schedule(t.TempDir())
			s.Every = 2 * time.Hour
			var attempts []time.Time
			s.Write = func(ctx context.Context, w io.Writer) error {
				attempts = append(attempts, time.Now())
				if len(attempts) == 7 {
					return export(ctx, w)
				}
				for i := range x.written >> 20 {
					fmt.Fprintf(w, `{"key":"k%d","value":%q}`+"\n", i, strings.Repeat("v", 1<<20))
				}
				return errors.New("failed")
			}
			run(t, s, 4*time.Hour)
			var pauses []float64
			for i := range min(len(attempts)-1, len(x.want)) {
				pauses = append(pauses, attempts[i+1].Sub(attempts[i]).Minutes())
			}
			if !slices.Equal(pauses, x.want) {
				t.Errorf("failures %s: the pauses are %v minutes, want %v", name, pauses, x.want)
			}
		})
	}
}

// While an unusable backup cannot be replaced, it is read less and less often. That does not delay its replacement.
func TestPauseAfterUnusableBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		if err := os.WriteFile(filepath.Join(s.Dir, named(1, "000000")), []byte("damaged"), 0o600); err != nil {
			t.Fatal(err)
		}
		core, logs := observer.New(zap.DebugLevel)
		s.Log = zap.New(core)
		storeOf(s).catchUpErr = errors.New("no leader")
		run(t, s, time.Hour+30*time.Second)
		if reads := logs.FilterMessage(verifyTask.Message).Len(); reads != 7 {
			t.Errorf("the backup was read %d times in an hour, want 7", reads)
		}

		storeOf(s).catchUpErr = nil
		run(t, s, time.Minute)
		if got := s.Status().Latest.Name; !strings.Contains(got, "00000002") {
			t.Errorf("a minute after the fault ended, the latest backup is %q, want number 2", got)
		}
	})
}
