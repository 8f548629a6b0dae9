package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/space"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
)

const day = 24 * time.Hour

// changingCluster is the store of all members. It reports a size, but its backups have a single key.
type changingCluster struct {
	frontend.Store
	bytes   int64
	members []membership.Member
	began   time.Time
	term    time.Duration // how long each member leads

	mu struct {
		sync.Mutex
		state  *kv.State
		starts []time.Time // of all backups
	}
}

func newChangingCluster(members int, bytes int64) *changingCluster {
	c := &changingCluster{bytes: bytes, began: time.Now(), term: 1000 * day}
	for i := range members {
		c.members = append(c.members, membership.Member{ID: uint64(i + 1)})
	}
	c.mu.state = kv.NewClusterState()
	c.do(putKey)
	return c
}

var (
	putKey    = kv.Command{Op: kv.OpPut, Key: "k"}
	putLeased = kv.Command{Op: kv.OpPut, Key: "leased", TTL: time.Minute}

	createToken = kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "web"}}
)

func (c *changingCluster) do(commands ...kv.Command) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, command := range commands {
		command.Wall = time.Now().UnixMilli()
		c.mu.state.Apply(c.mu.state.Applied()+1, &kv.Batch{Commands: []kv.Command{command}}, nil)
	}
}

func (c *changingCluster) CatchUp(context.Context) error { return nil }
func (c *changingCluster) Table() *membership.Table      { return &membership.Table{Members: c.members} }

func (c *changingCluster) Leader() uint64 {
	return c.members[int(time.Since(c.began)/c.term)%len(c.members)].ID
}

func (c *changingCluster) Summary() replica.Summary {
	c.mu.Lock()
	defer c.mu.Unlock()
	return replica.Summary{
		Keys:          1,
		Bytes:         c.bytes,
		Revision:      c.mu.state.Revision(),
		TokensChanged: c.mu.state.TokensChanged(),
		TokenHash:     c.mu.state.TokenHash(),
	}
}

func (c *changingCluster) History(context.Context, frontend.ReadOptions) (history.History, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.state.History(), nil
}

func (c *changingCluster) export(_ context.Context, w io.Writer) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.starts = append(c.mu.starts, time.Now())
	_, err := fmt.Fprintf(w, `{"key":"k","value":"v"}`+"\n"+`{"end":true,"items":1,"revision":%d}`+"\n", c.mu.state.Revision())
	return err
}

func (c *changingCluster) uploads() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.mu.starts)
}

// schedule returns a member's schedule, with the default settings.
func (c *changingCluster) schedule(id uint64, dir string) *Schedule {
	s := schedule(dir)
	s.Every = 4 * time.Hour
	s.Keep = 7
	s.Timeout = time.Minute
	s.Member = id
	s.Store = c
	s.Write = c.export
	return s
}

// A change is backed up within a minute, and only once, even if the leader changes or the members restart meanwhile.
func TestChangesThatCauseAnExtraBackup(t *testing.T) {
	for name, row := range map[string]struct {
		commands []kv.Command
		want     int
	}{
		"put":                  {[]kv.Command{putLeased, putKey, putLeased}, 1},
		"delete":               {[]kv.Command{{Op: kv.OpDelete, Key: "k"}}, 1},
		"a key gains a TTL":    {[]kv.Command{{Op: kv.OpPut, Key: "k", TTL: time.Hour}}, 1},
		"erased history":       {[]kv.Command{putKey, {Op: kv.OpEraseHistory}}, 1},
		"token":                {[]kv.Command{createToken}, 1},
		"user":                 {[]kv.Command{{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.AddUser, User: "u"}}}, 1},
		"a lease begins, ends": {[]kv.Command{putLeased, {Op: kv.OpDelete, Key: "leased"}}, 0},
	} {
		for _, restarts := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				c := newChangingCluster(3, 1<<10)
				c.term = 10*time.Minute + 10*time.Second
				dir := t.TempDir()
				dataDirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
				var members []*Schedule
				start := func() (stop func()) {
					ctx, cancel := context.WithCancel(t.Context())
					var running sync.WaitGroup
					members = nil
					for _, m := range c.members {
						s := c.schedule(m.ID, dir)
						s.Staging = dataDirs[m.ID-1]
						members = append(members, s)
						running.Go(func() { s.Run(ctx) })
					}
					return func() { cancel(); running.Wait() }
				}
				stop := start()
				time.Sleep(10*time.Minute + 5*time.Second)
				c.do(row.commands...)
				if restarts {
					stop()
					time.Sleep(tokenMargin + time.Second)
					stop = start()
				}
				defer stop()

				for _, after := range []time.Duration{time.Minute, time.Hour} {
					time.Sleep(after)
					synctest.Wait()
					if got := c.uploads() - len(members); got != row.want {
						t.Errorf("%s, restart %t: %d extra backups after %v, want %d", name, restarts, got, after, row.want)
					}
				}
				if latest := members[0].Status().Latest; IsExtra(latest.Name) != (row.want > 0) {
					t.Errorf("%s: the status shows %s", name, latest.Name)
				}
			})
		}
	}
}

// A snapshot does not say when the tokens have changed.
func TestTokenChangeInASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChangingCluster(1, 1<<10)
		dir := t.TempDir()
		dataDir := t.TempDir()
		for i, step := range []struct {
			commands []kv.Command
			uploads  int
		}{
			{[]kv.Command{createToken}, 1},
			{nil, 1},
			{[]kv.Command{{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.AddUser, User: "u"}}}, 2},
			{nil, 2},
		} {
			c.do(step.commands...)
			var snapshot bytes.Buffer
			err := kv.WriteSnapshot(&snapshot, nil, c.mu.state)
			must(t, err)
			_, c.mu.state, err = kv.ReadSnapshot(&snapshot)
			must(t, err)

			s := c.schedule(1, dir)
			s.Staging = dataDir
			run(t, s, 10*time.Minute)
			if got := c.uploads(); got != step.uploads {
				t.Errorf("%d backups after start %d, want %d", got, i+1, step.uploads)
			}
		}
	})
}

// Another member's slow upload can appear after an extra backup, and sort after it, although it has begun earlier.
func TestTokenChangeDuringAnotherBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChangingCluster(1, 1<<10)
		s := c.schedule(1, t.TempDir())
		s.Staging = t.TempDir()
		run(t, s, 10*time.Minute)
		c.do(createToken)
		run(t, s, 2*time.Minute)
		write(t, s.Dir, named(3, "000959"))
		if got := run(t, s, 10*time.Minute); !IsExtra(got[len(got)-1]) || c.uploads() != 3 {
			t.Errorf("after %d backups, the files are %q; want 3 backups, and an extra one last", c.uploads(), got)
		}
	})
}

// A failed upload counts against the limit, and does not postpone the next regular backup.
func TestFailedExtraBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChangingCluster(1, 1<<10)
		s := c.schedule(1, t.TempDir())
		s.Log = logging.TrackFailures(s.Log)
		run(t, s, time.Minute)
		c.do(putKey)
		attempts := 0
		s.Write = func(_ context.Context, w io.Writer) error {
			attempts++
			for i := range 12 {
				fmt.Fprintf(w, `{"key":"k%d","value":%q}`+"\n", i, strings.Repeat("v", mib))
			}
			return errors.New("failed")
		}
		run(t, s, 35*time.Minute)
		if attempts < 3 || attempts > 4 || time.Until(s.writes.until) > 0 {
			t.Errorf("%d attempts in 35 minutes, want 3 or 4; regular backups pause until %v", attempts, s.writes.until)
		}

		// The failure counts during the whole pause, and ends with the next backup.
		if !s.IsFailing() || len(logging.Failures(s.Log)) != 1 || s.Failures() != int64(attempts) {
			t.Errorf("failing: %t, with %d failures and the problems %q", s.IsFailing(), s.Failures(), logging.Failures(s.Log))
		}
		s.Write = c.export
		run(t, s, 15*time.Minute)
		if s.IsFailing() || len(logging.Failures(s.Log)) != 0 {
			t.Errorf("after a success, failing: %t, with the problems %q", s.IsFailing(), logging.Failures(s.Log))
		}
	})
}

func namedExtra(number int, at string) string {
	return strings.Replace(named(number, at), ".ndjson", "-extra.ndjson", 1)
}

func TestExtraBackupGivesWayFirst(t *testing.T) {
	s, _ := onDisk(t)
	write(t, s.Dir, named(1, "000000"), namedExtra(2, "000100"))
	s.untilDue(t.Context(), 0)
	s.Usage(t.Context())
	s.Follow(t.Context(), space.Plan{DeleteBackups: 1})
	if got := list(t, s.Dir); !slices.Equal(got, []string{named(1, "000000")}) {
		t.Errorf("the files are %q, want only the regular backup", got)
	}
}

func TestExtraBackupIsReplacedWhileOpening(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, named(1, "000000"), namedExtra(2, "000100"))
	replace := sync.OnceFunc(func() {
		write(t, dir, namedExtra(2, "000200"))
		must(t, os.Remove(filepath.Join(dir, namedExtra(2, "000100"))))
	})
	var o Opener
	o.RestoresInto = func(uint64) (bool, error) { // it is called after the listing
		replace()
		return false, nil
	}
	s, err := o.Newest(t.Context(), dir)
	must(t, err)
	must(t, s.Close())
	if got := filepath.Base(s.Name); got != namedExtra(2, "000200") {
		t.Errorf("chose %s, want the replacement", got)
	}
}
