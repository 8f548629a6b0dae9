package backup

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// etcdSnapshot returns a snapshot with a user, a key with a lease, and another key that comes first.
func etcdSnapshot(t *testing.T) []byte {
	t.Helper()
	put := func(revision int64, key string, lease int64) *history.Event {
		e := record.Entry{Key: key, Value: []byte("v"), Lease: lease, CreateRevision: revision, ModRevision: revision, Version: 1}
		return &history.Event{Revision: revision, Entry: e}
	}
	l := kv.NewLoader(0)
	err := errors.Join(
		l.AddUser(kv.Token{Name: "alice", User: true}), l.AddLease(77, time.Hour), l.Add(put(2, "b", 77)), l.Add(put(3, "a", 0)))
	if err != nil {
		t.Fatal(err)
	}
	f, err := etcdsnap.New(l.State(3), false, func() error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	var content bytes.Buffer
	if err := f.Write(&content); err != nil {
		t.Fatal(err)
	}
	return content.Bytes()
}

func openBytes(t *testing.T, content []byte) (*Source, error) {
	return Opener{}.Stream(t.Context(), "nightly.db", func(w io.Writer) error {
		_, err := w.Write(content)
		return err
	})
}

func TestEtcdSnapshot(t *testing.T) {
	whole := etcdSnapshot(t)
	for _, cut := range []int{0, sha256.Size} {
		s, err := openBytes(t, whole[:len(whole)-cut])
		if err != nil {
			t.Fatal(err)
		}
		in, err := s.Reader()
		if err != nil {
			t.Fatal(err)
		}
		var lines []string
		_, err = backupfile.Read(in, func(l backupfile.Line) error {
			lines = append(lines, fmt.Sprint(l.Key, l.Token, " ", l.Leased() && !l.Expired))
			return nil
		})
		if err := errors.Join(err, s.Close()); err != nil || !slices.Equal(lines, []string{"alice false", "a false", "b true"}) {
			t.Errorf("the lines are %q; %v", lines, err)
		}
		if s.End.Revision != 3 || s.NoChecksum != (cut > 0) {
			t.Errorf("without the last %d bytes: %+v", cut, s)
		}
	}
}

// Members read the files in their backup directory, which other users may be able to write.
func TestScheduledBackupIsNeverASnapshot(t *testing.T) {
	if _, err := (Opener{}).File(t.Context(), plant(t, t.TempDir(), 1, etcdSnapshot(t))); err == nil {
		t.Error("the file was opened as a snapshot")
	}
}

func TestDamagedEtcdSnapshot(t *testing.T) {
	whole := etcdSnapshot(t)
	const page = 4096
	database := whole[:len(whole)-sha256.Size]
	for _, c := range []struct {
		content []byte
		want    string
	}{
		{whole[:len(whole)-1], "nightly.db is incomplete"},
		{whole[:3*page], "nightly.db is incomplete"},
		{bytes.Replace(whole, []byte("alice"), []byte("alicf"), 1), "nightly.db is damaged: its checksum"},
		{slices.Concat(database[:2*page], bytes.Repeat([]byte{0x7f}, len(database)-2*page)), "nightly.db is damaged"},
	} {
		if _, err := openBytes(t, c.content); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%v, want %s", err, c.want)
		}
	}
}
