package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/secret"
	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/backup"
	"pontoon/internal/replication/storage"
)

// startServer returns a started server without ports. The caller must run it.
func startServer(t *testing.T, flags ...string) *server {
	t.Helper()
	defaults := []string{"--data-dir", t.TempDir(), "--port=0", "--listen-peer=127.0.0.1:0", "--disk-reserve=0"}
	cfg, err := config.Parse(append(defaults, flags...), nil)
	must(t, err)
	cfg.ApplyMemoryLimit(64 << 30)
	s := newServer(cfg, zap.NewNop())
	must(t, s.start(t.Context()))
	s.dropPorts(t)
	return s
}

// dropPorts lets a started server continue without its ports, because virtual time does not pass while a real port is
// served.
func (s *server) dropPorts(t *testing.T) {
	must(t, s.closePorts())
	s.serving.Stop(t.Context())
	s.ports = nil
	s.portFailed = nil
}

// runFor runs a server, and stops it after a while as a signal would.
func (s *server) runFor(d time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return s.run(ctx)
}

func (s *server) diskIsClosed() bool { return errors.Is(s.disk.DeleteOldFiles(), errs.Stopping) }

// Members that share a directory start their backups at different times, and do not delete each other's files.
func TestMembersShareBackupDirectory(t *testing.T) {
	dir := t.TempDir()
	share := func(cfg *config.Config) {
		cfg.BackupDir = dir
		cfg.BackupEvery = 3 * time.Second
		cfg.BackupKeep = 1
	}
	withCluster(t, 3, share, func(t *testing.T, c *testCluster) {
		c.leader().mustPut("k", "v")
		ctx, cancel := context.WithTimeout(t.Context(), 2900*time.Millisecond)
		defer cancel()
		var running sync.WaitGroup
		for _, n := range c.nodes {
			s, err := backup.NewSchedule(&n.cfg, 1, n.store, n.disk, func() []secret.Secret { return nil }, zap.NewNop())
			must(t, err)
			running.Go(func() { s.Run(ctx) })
		}
		running.Wait()

		all, err := backup.List(t.Context(), dir)
		must(t, err)
		if len(all) != 3 || all[0].Time.Equal(all[1].Time) || all[1].Time.Equal(all[2].Time) {
			t.Errorf("the backups are %v, want three with different times", all)
		}
	})
}

// The disk is closed only after all goroutines have ended. One that hangs delays the exit, but does not prevent it.
// A member that has retired then exits too, because its successor would run in the same process.
func TestStopWaitsForGoroutines(t *testing.T) {
	groups := map[string]func(*server) *wait.Group{
		"background": func(s *server) *wait.Group { return s.background },
		"core":       func(s *server) *wait.Group { return s.core },
	}
	for _, tt := range []struct {
		name   string
		reason error
		takes  time.Duration // until the task has stopped
		waits  bool
	}{
		{"slow", nil, stopTimeout / 2, true},
		{"hung", nil, time.Minute, false},
		{"retired and slow", storage.ErrRetired, stopTimeout / 2, true},
		{"retired and hung", storage.ErrRetired, time.Minute, false},
	} {
		for groupName, group := range groups {
			t.Run(tt.name+"/"+groupName, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := startServer(t)
					closedEarly := make(chan bool, 1)
					group(s).Go("task", func(ctx context.Context) {
						<-ctx.Done()
						time.Sleep(tt.takes)
						closedEarly <- s.diskIsClosed()
					})
					time.AfterFunc(time.Second, func() { s.store.reportFailure(tt.reason) })

					err := s.runFor(2 * time.Second)
					if !errors.Is(err, tt.reason) || startsAgain(err) != (tt.reason != nil && tt.waits) {
						t.Errorf("run returned %v", err)
					}
					if waited := len(closedEarly) > 0; waited != tt.waits || s.diskIsClosed() != tt.waits {
						t.Errorf("waited for the task: %v; closed the disk: %v", waited, s.diskIsClosed())
					}
					if <-closedEarly {
						t.Error("the disk was closed while the task was running")
					}
					if !tt.waits {
						must(t, s.close())
					}
				})
			})
		}
	}
}

// A disk error determines the exit code, even if the member was already stopping for another reason.
func TestDiskErrorWhileStopping(t *testing.T) {
	for _, reason := range []error{nil, errRemoved, storage.ErrRetired} {
		t.Run(fmt.Sprint(reason), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t)
				s.core.Go("last write", func(ctx context.Context) {
					<-ctx.Done()
					s.store.reportFailure(storage.ErrDisk)
				})
				time.AfterFunc(time.Second, func() { s.store.reportFailure(reason) })
				if err := s.runFor(2 * time.Second); !errors.Is(err, storage.ErrDisk) || startsAgain(err) {
					t.Errorf("run returned %v", err)
				}
			})
		})
	}
}
