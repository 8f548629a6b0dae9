package backup

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
	"pontoon/internal/frontend"
)

func TestList(t *testing.T) {
	s := schedule(filepath.Join(t.TempDir(), "backups"))
	if got, err := s.List(t.Context()); got == nil || len(got) > 0 || err != nil {
		t.Errorf("before the first backup: %v, %v", got, err)
	}

	s.Dir = t.TempDir()
	names := []string{
		named(1, "010000"),
		strings.Replace(named(3, "020000"), "-3.", "-2.", 1),
		named(2, "030000"),
		strings.Replace(named(4, "040000"), "abc", "def", 1),
	}
	write(t, s.Dir, append(names, "notes.txt")...)
	var want []api.Backup
	for i, name := range names {
		at := time.Date(2000, 1, 1, i+1, 0, 0, 0, time.UTC)
		want = append(want, api.Backup{Name: filepath.Join(s.Dir, name), Time: at, Revision: 7, Keys: 1, Bytes: 60})
	}

	if got, err := List(t.Context(), s.Dir); err != nil || !slices.Equal(got, want) {
		t.Errorf("all clusters: %v, want %v; %v", got, want, err)
	}
	if got, err := s.List(t.Context()); err != nil || !slices.Equal(got, want[:3]) {
		t.Errorf("this cluster: %v, want %v; %v", got, want[:3], err)
	}
}

func TestOpen(t *testing.T) {
	s := schedule(t.TempDir())
	backUp(t, s)
	_, recipient := newIdentity(t)
	s.Recipients = []string{recipient}
	backUp(t, s)
	backups, err := s.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	plain, err := s.Open(t.Context(), backups[0])
	if err != nil {
		t.Fatal(err)
	}
	content, err := io.ReadAll(plain)
	if err := errors.Join(err, plain.Close()); err != nil || int64(len(content)) != backups[0].Bytes || content[0] != '{' {
		t.Errorf("read %q, %v", content, err)
	}
	if _, err := s.Open(t.Context(), backups[1]); !errors.Is(err, frontend.ErrEncrypted) {
		t.Errorf("an encrypted backup: %v", err)
	}
}

func TestStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := onDisk(t)
		midnight := time.Now().UTC()
		run(t, s, 90*time.Minute)
		latest := api.Backup{
			Name: filepath.Join(s.Dir, named(2, "010000")), Time: midnight.Add(time.Hour), Revision: 7, Keys: 1, Bytes: 60,
		}
		want := api.BackupStatus{Dir: s.Dir, Local: true, Latest: latest, Oldest: midnight}
		if got := *s.Status(); got != want {
			t.Errorf("got  %+v\nwant %+v", got, want)
		}
	})
}

func TestStatusOfEncryptedBackups(t *testing.T) {
	s := schedule(t.TempDir())
	_, recipient := newIdentity(t)
	s.Recipients = []string{recipient}
	if !s.Status().Encrypted {
		t.Error("the status does not say that the backups are encrypted")
	}
}

func TestNewestUpToTime(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, named(1, "010000"), named(2, "020000"), named(3, "19700101T000000"), named(4, "030000"))
	for to, want := range map[string]string{
		"2000-01-01T01:59:59Z":      "01:00:00",
		"2000-01-01T02:00:00Z":      "02:00:00",
		"2000-01-01T04:30:00+02:00": "02:00:00",
		"2020-01-01T00:00:00Z":      "03:00:00",
		"1960-01-01T00:00:00Z":      "the oldest is from 1970-01-01T00:00:00Z",
	} {
		at, err := time.Parse(time.RFC3339, to)
		if err != nil {
			t.Fatal(err)
		}
		s, err := Opener{To: at}.Newest(t.Context(), dir)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(s.Backup.Time, s.Close())
		}
		if !strings.Contains(got, want) {
			t.Errorf("up to %s: %s, want %s", to, got, want)
		}
	}
}
