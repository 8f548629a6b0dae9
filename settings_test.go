package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/backup"
)

// These tests start a member as main does, and check that its limits for memory and disk take effect.

// soleMember is a running server in virtual time, whose files share a simulated disk capacity.
type soleMember struct {
	*server
	t        *testing.T
	capacity atomic.Int64 // in bytes
}

func startSoleMember(t *testing.T, flags ...string) *soleMember {
	m := &soleMember{server: startServer(t, flags...), t: t}
	m.capacity.Store(1 << 30)
	m.files = m.measure

	ended := make(chan error)
	go func() { ended <- m.run(t.Context()) }()
	t.Cleanup(func() { must(t, <-ended) })
	m.pass(6600 * time.Millisecond) // until the limits have settled, and no periodic task is due
	return m
}

func (m *soleMember) measure() (space.Files, error) {
	files, err := m.disk.Files()
	files.Size = 1 << 30
	files.Log = max(files.Log, 2*space.Segment) // even if the tests use small segments
	files.Free = m.capacity.Load() - files.Log - files.Snapshot - files.NextSnapshot
	for _, b := range m.backupFiles() {
		files.Free -= b.Bytes
	}
	return files, err
}

// pass lets virtual time pass.
func (m *soleMember) pass(d time.Duration) { <-time.After(d) }

func (m *soleMember) backupFiles() []api.Backup {
	all, err := backup.List(context.Background(), m.cfg.DefaultBackupDir())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		m.t.Error(err)
	}
	return all
}

func (m *soleMember) status() api.Status { return m.store.Status(m.t.Context()) }

// write spreads the given amount of random data, in MiB, over the given number of keys, and returns the first error.
func (m *soleMember) write(mebibytes, keys int) error {
	for i := range 2 * mebibytes {
		value := make([]byte, 512<<10)
		rand.Read(value)
		if _, err := m.store.put(m.t.Context(), fmt.Sprint(i%keys), value); err != nil {
			return err
		}
	}
	m.pass(2 * time.Second)
	return nil
}

func (m *soleMember) propose(c kv.Command) {
	_, err := m.store.Propose(m.t.Context(), &c)
	must(m.t, err)
}

// backupsAfter writes a key, and returns the backups in the default directory after some time.
func (m *soleMember) backupsAfter(d time.Duration) []api.Backup {
	m.propose(kv.Command{Op: kv.OpPut, Key: "k"})
	m.pass(d)
	return m.backupFiles()
}

// Each setting for memory, disk, history and backups has an effect that a member without the setting does not show.
func TestSettingsTakeEffect(t *testing.T) {
	t.Parallel()
	key, err := age.GenerateX25519Identity()
	must(t, err)
	otherDir := t.TempDir()
	writesSnapshot := func(m *soleMember) bool {
		must(m.t, m.write(2, 1))
		return m.status().SnapshotIndex > 1
	}

	settings := map[string]struct {
		value     string
		hasEffect func(*soleMember) bool
	}{
		"max-data-bytes":   {"1MiB", func(m *soleMember) bool { return errors.Is(m.write(3, 6), errs.MemoryLow) }},
		"disk-reserve":     {"1GiB", func(m *soleMember) bool { return errors.Is(m.write(1, 1), errs.DiskLow) }},
		"snapshot-bytes":   {"1MiB", writesSnapshot},
		"snapshot-entries": {"3", writesSnapshot},
		"catch-up-bytes": {"0", func(m *soleMember) bool {
			must(m.t, m.write(1, 1))
			var first uint64
			must(m.t, m.node.runOnLoop(m.t.Context(), func() { first, _ = m.node.rules.MemLog().FirstIndex() }))
			return first > 2
		}},
		"history-bytes": {"1MiB", func(m *soleMember) bool {
			must(m.t, m.write(6, 1))
			m.propose(kv.Command{Op: kv.OpCompact, Revision: m.status().Revision})
			m.pass(2 * time.Second)
			return m.status().CompactRevision > 1
		}},
		"backup-every": {"1s", func(m *soleMember) bool { return len(m.backupsAfter(6*time.Second)) > 4 }},
		"backup-keep":  {"1", func(m *soleMember) bool { return len(m.backupsAfter(10*time.Second)) == 2 }}, // and the day's first
		"backup-dir": {otherDir, func(m *soleMember) bool {
			return len(m.backupsAfter(3*time.Second)) == 0 && strings.HasPrefix(m.status().Backups.Latest.Name, otherDir)
		}},
		"backup-recipient": {key.Recipient().String(), func(m *soleMember) bool {
			content, err := os.ReadFile(m.backupsAfter(3 * time.Second)[0].Name)
			must(m.t, err)
			return strings.HasPrefix(string(content), "age-encryption")
		}},
	}

	for name, setting := range settings {
		for _, isSet := range []bool{false, true} {
			flags := []string{"--backup-every=2s"}
			if isSet {
				flags = append(flags, "--"+name, setting.value)
			}
			t.Run(fmt.Sprint(name, " ", isSet), func(t *testing.T) {
				virtual(t, func(t *testing.T) {
					if got := setting.hasEffect(startSoleMember(t, flags...)); got != isSet {
						t.Errorf("with %q, the effect of --%s is %v", flags, name, got)
					}
				})
			})
		}
	}

	help, err := os.ReadFile("docs/flags.gen.md")
	must(t, err)
	related := regexp.MustCompile(`--((?:backup|disk|history|snapshot|max-data|catch-up)-[a-z-]+)`)
	for _, match := range related.FindAllStringSubmatch(string(help), -1) {
		if _, ok := settings[match[1]]; !ok {
			t.Errorf("the table has no row for %s", match[0])
		}
	}
}

// As other programs take more of the disk, a member gives up its older backups, then its oldest history, and then its
// latest backup. It accepts writes throughout.
func TestMemberMakesRoom(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const reserve = space.Reserve(128 << 20)
		m := startSoleMember(t, "--disk-reserve=128MiB", "--backup-every=10s")
		must(t, m.write(12, 6))
		leave := func(capacity int64) api.Status {
			m.capacity.Store(capacity)
			m.pass(10 * time.Second)
			m.propose(kv.Command{Op: kv.OpPut, Key: "k"})
			return m.status()
		}
		m.pass(20 * time.Second)
		st := leave(1 << 30)
		if len(m.backupFiles()) != 3 || st.Backups.Shortened {
			t.Fatalf("with enough space, the backups are %+v", m.backupFiles())
		}

		twoBackups := 2 * st.Backups.Latest.Bytes
		st = leave(reserve.DiskFor(st.Sizes.DataBytes+st.History.Bytes+1<<20) + twoBackups)
		if len(m.backupFiles()) != 1 || !st.Backups.Shortened || st.CompactRevision > 1 || st.History.ShortenedBy != "" {
			t.Fatalf("only the older backups should be gone: %+v, %+v", m.backupFiles(), st)
		}

		st = leave(reserve.DiskFor(st.Sizes.DataBytes+6<<20) + twoBackups)
		if len(m.backupFiles()) == 0 || st.History.Bytes > 6<<20 || st.History.ShortenedBy != api.DiskLow {
			t.Fatalf("the history should be shorter: %+v, %+v", m.backupFiles(), st)
		}

		st = leave(int64(reserve) + 2*space.Segment + 1<<20)
		if len(m.backupFiles()) != 0 || st.Backups.Latest.Name != "" || len(st.Problems) > 0 || st.History.Bytes < 1<<20 {
			t.Fatalf("the latest backup should be gone: %+v, %+v", m.backupFiles(), st)
		}
	})
}

// If the data itself has filled the disk, deleting keys frees space: the history gives up the deleted values, and a new
// snapshot replaces the large one, although the log has few new entries.
func TestDeletesFreeDiskSpace(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := startSoleMember(t, "--disk-reserve=128MiB", "--backup-dir=off")
		must(t, m.write(16, 32))
		m.node.requestSnapshot()
		m.capacity.Store(142<<20 + 2*space.Segment)
		m.pass(10 * time.Second)
		if err := m.write(1, 1); !errors.Is(err, errs.DiskLow) {
			t.Fatalf("a write to the full disk returned %v", err)
		}

		m.propose(kv.Command{Op: kv.OpDeleteRange})
		m.pass(10 * time.Second)
		must(t, m.write(1, 1))
	})
}
