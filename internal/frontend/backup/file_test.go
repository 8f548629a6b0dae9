package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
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

	"filippo.io/age"

	"pontoon/internal/base/config"
	"pontoon/internal/testing/effort"
)

func TestMain(m *testing.M) {
	effort.IgnoreUserSettings()
	m.Run()
}

func exportNothing(_ context.Context, w io.Writer) error {
	_, err := io.WriteString(w, `{"end":true,"items":0,"revision":9}`+"\n")
	return err
}

func newIdentity(t *testing.T) (*age.X25519Identity, string) {
	//lint:ignore SA1019 Most users have such keys.
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	return id, id.Recipient().String()
}

func TestNewest(t *testing.T) {
	id, ours := newIdentity(t)
	_, theirs := newIdentity(t)
	content := map[rune][]byte{}
	for kind, c := range map[rune]Content{
		'p': {Write: export}, '0': {Write: exportNothing},
		'e': {Write: export, Recipients: []string{theirs, ours}}, 'x': {Write: export, Recipients: []string{theirs}},
	} {
		var b bytes.Buffer
		if _, err := c.Copy(t.Context(), &b); err != nil || bytes.Contains(b.Bytes(), []byte(`"end"`)) != (c.Recipients == nil) {
			t.Fatalf("%c: Copy wrote %q with error %v, want a readable end line if and only if there are no recipients",
				kind, b.Bytes(), err)
		}
		content[kind] = b.Bytes()
	}
	content['P'], content['E'], content['o'] = content['p'][:30], content['e'][:len(content['e'])-1], content['p']
	content['t'] = bytes.Replace(content['p'], []byte(`"v"`), []byte(`"v","lease":"1","expires":"2001-01-01T00:00:00Z","ttl":"5s"`), 1)
	for _, c := range []struct {
		// The files, oldest first: plain, encrypted, truncated (P and E), empty (0), encrypted for another key (x), from
		// another cluster (o), and with only an expired key (t).
		files, cluster string
		want           string // in the name of the backup, or in the error
		skipped        int
	}{
		{"pp", "", "00000002", 0},
		{"pe", "", "00000002", 0},
		{"peE0P", "", "00000002", 3},
		{"ppt", "", "00000002", 1},
		{"ttP", "", "00000002", 3},
		{"px", "", "use --identity", 0},
		{"0P", "", "no complete scheduled backup with keys", 2},
		{"", "", "no complete scheduled backup with keys", 0},
		{"po", "", "--cluster ID\n0000000000000abc (backups: 1, newest: 20000101T000000Z)\n0000000000000def", 0},
		{"ppo", "abc", "00000002", 0},
		{"pop", "0000000000000def", "00000002", 0},
		{"p", "def", "found no backup of cluster def; wait for its first one, or choose one of the clusters", 0},
	} {
		dir, skipped := t.TempDir(), 0
		for i, kind := range c.files {
			name := named(i+1, "000000")
			if kind == 'o' {
				name = strings.Replace(name, "abc", "def", 1)
			}
			if err := os.WriteFile(filepath.Join(dir, name), content[kind], 0o600); err != nil {
				t.Fatal(err)
			}
		}
		o := Opener{Identities: []age.Identity{id}, Cluster: c.cluster, Skipped: func(error) { skipped++ }}
		o.RestoresInto = func(uint64) (bool, error) { return true, nil }
		s, err := o.Newest(t.Context(), dir)
		got := fmt.Sprint(err)
		if err == nil {
			got = filepath.Base(s.Name)
			in, err := s.Reader()
			if err != nil {
				t.Fatal(err)
			}
			want := content['p']
			if c.files[0] == 't' {
				want = content['t']
			}
			if b, err := io.ReadAll(in); errors.Join(err, s.Close()) != nil || !bytes.Equal(b, want) {
				t.Errorf("%s: read %q, %v", c.files, b, err)
			}
		}
		if !strings.Contains(got, c.want) || (err == nil) != (c.want[0] == '0') || skipped != c.skipped {
			t.Errorf("%s: %s after skipping %d, want %s after %d", c.files, got, skipped, c.want, c.skipped)
		}
	}
}

// An empty store does not count as backed up, and displaces no backup. The first key is backed up within a minute.
func TestEmptyStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		var hasKeys atomic.Bool
		s.Keep, s.Write = 1, func(ctx context.Context, w io.Writer) error {
			if hasKeys.Load() {
				return export(ctx, w)
			}
			return exportNothing(ctx, w)
		}
		go s.Run(t.Context())
		time.Sleep(90 * time.Second)
		if got := list(t, s.Dir); len(got) != 0 || s.Last().Unix() != 0 {
			t.Errorf("an empty store has the backups %q, the newest of %v", got, s.Last())
		}
		hasKeys.Store(true)
		time.Sleep(time.Minute)
		hasKeys.Store(false)
		time.Sleep(time.Hour + time.Minute)
		if got := list(t, s.Dir); !slices.Equal(got, []string{named(1, "000200")}) || s.Failures() != 0 {
			t.Errorf("the files are %q; %d failures", got, s.Failures())
		}
	})
}

// A member cannot read its encrypted backup. It counts it after a restart, but replaces it if it changes.
func TestEncryptedSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, recipient := newIdentity(t)
		s := schedule(t.TempDir())
		s.Recipients = []string{recipient}
		path := filepath.Join(s.Dir, run(t, s, time.Second)[0])
		if _, err := (Opener{}).File(t.Context(), path); !errors.Is(err, errIdentity) {
			t.Errorf("without the private key: %v", err)
		}
		s = schedule(s.Dir)
		if got := run(t, s, time.Second); len(got) != 1 {
			t.Errorf("files after a restart: %q", got)
		}
		if err := os.Truncate(path, s.verified.info.Size()-1); err != nil {
			t.Fatal(err)
		}
		if got := run(t, s, time.Second); len(got) != 2 {
			t.Errorf("files after the damage: %q", got)
		}
	})
}

// If a bucket cannot be listed, the next backup is not due any earlier.
func TestUnreachableBucket(t *testing.T) {
	t.Setenv("AWS_ENDPOINT_URL_S3", "invalid")
	s, now := schedule("s3://bucket"), time.Now()
	s.last.Store(&now)
	if s.untilDue(t.Context(), 0) <= 0 || s.Last().Unix() == 0 {
		t.Error("the last backup no longer counts")
	}
}

func TestCheckFlags(t *testing.T) {
	id, recipient := newIdentity(t)
	for _, c := range []struct{ dir, recipient, endpoint, want string }{
		{"", "", "invalid", ""},
		{"backups", recipient, "", ""},
		{"s3://bucket/a/b", recipient, "http://unreachable.invalid:1/", ""},
		{"s3://bucket", "", "host:9000", "AWS_ENDPOINT_URL"},
		{"s3:///prefix", "", "https://host", "name cannot be empty"},
		{"gs://bucket", "", "", "must be a directory or s3://"},
		{"", recipient, "", "must be a directory or s3://"},
		{"backups", id.String(), "", "must be a public key"},
	} {
		t.Setenv("AWS_ENDPOINT_URL_S3", c.endpoint)
		err := CheckFlags(t.Context(), &config.Config{BackupDir: c.dir, BackupRecipients: strings.Fields(c.recipient)})
		text, wantError := fmt.Sprint(err), c.want != ""
		if errors.Is(err, config.ErrUsage) != wantError {
			t.Errorf("%+v: CheckFlags returned %v, want a usage error: %t", c, err, wantError)
		}
		if !strings.Contains(text, c.want) {
			t.Errorf("%+v: the error is %q, want it to contain %q", c, text, c.want)
		}
		if strings.Contains(text, id.String()) {
			t.Errorf("%+v: the error shows the private key: %v", c, err)
		}
	}
}

func TestBackupThatDiffersIsRejected(t *testing.T) {
	dir := t.TempDir()
	f, err := Stage(dir)
	must(t, err)
	defer f.Close()
	_, err = f.WriteString("stored")
	must(t, err)
	for written, want := range map[string]error{"stored": nil, "written": errDiffers} {
		sum := sha256.Sum256([]byte(written))
		if err := (Content{}).store(t.Context(), f, filepath.Join(dir, "backup"), sum[:]); !errors.Is(err, want) {
			t.Errorf("after writing %q, store returned %v, want %v", written, err, want)
		}
	}
}
