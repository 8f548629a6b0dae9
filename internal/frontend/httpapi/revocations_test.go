package httpapi

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/restore"
)

// revokedAt is when backupWithDeleted deletes its tokens, in Unix milliseconds.
const revokedAt = 5000

// backupWithDeleted returns a backup with the token admin, and with the revocations of these names.
func backupWithDeleted(t *testing.T, names ...string) string {
	s := newTokenStore(t, true, adminToken)
	for _, name := range names {
		s.do(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: name}})
		s.do(kv.Command{Op: kv.OpDeleteToken, Key: name, Wall: revokedAt, Revised: true})
	}
	s.as(t, "root", 201, "PUT /v1/kv/a", "")
	return s.as(t, "root", 200, "GET /v1/kv?tokens=true", "")
}

// wantRevoked creates a token unless it exists, and checks up to which time its certificates are revoked.
func (s *tokenStore) wantRevoked(t *testing.T, name string, want int64) {
	t.Helper()
	s.do(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: name}})
	if got, exists := s.Token(name); !exists || got.Revoked != want {
		t.Errorf("the token %.20q exists: %t, and is revoked up to %d, want %d", name, exists, got.Revoked, want)
	}
}

func TestRestoreKeepsRevocations(t *testing.T) {
	backup := backupWithDeleted(t, "web")
	if end, err := backupfile.Verify(strings.NewReader(backup)); err != nil || end.Tokens != 1 {
		t.Errorf("Verify returned %+v and %v, want one token", end, err)
	}
	for name, row := range map[string]struct {
		secret    bool
		before    []kv.Token
		by, query string
		refusal   string // part of the error
	}{
		"new cluster":     {true, nil, "root", "", ""},
		"anonymous":       {false, nil, "", "&allow_anonymous", ""},
		"in one piece":    {true, nil, "root", "&atomic", ""},
		"declined tokens": {true, nil, "root", "&tokens=false", ""},
		"skipped tokens":  {true, []kv.Token{appToken}, "root", "", ""},
		"name in use":     {true, []kv.Token{{Name: "web"}}, "root", "", "delete that token and create it again"},
		"no right":        {true, []kv.Token{writerToken}, "writer", "", "the token writer may not"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTokenStore(t, row.secret, row.before...)
			if row.refusal != "" {
				s.wantRefusal(t, row.by, backup, row.refusal)
				return
			}
			s.as(t, row.by, 200, "POST /v1/kv?restore"+row.query, backup)
			s.wantRevoked(t, "web", revokedAt)
		})
	}
}

// wantRefusal checks that a restore fails with this text, before it has changed the keys or the history.
func (s *tokenStore) wantRefusal(t *testing.T, by, backup, text string) {
	t.Helper()
	before := s.State.Revision()
	got := s.as(t, by, 412, "POST /v1/kv?restore", backup)
	if !strings.Contains(got, text) || s.State.Revision() != before {
		t.Errorf("the restore returned %s at revision %d, want %q at %d", got, s.State.Revision(), text, before)
	}
}

// A cluster's own backup has no revocation that the cluster lacks, so restoring it needs no further right.
func TestRestoreOfRecordedRevocations(t *testing.T) {
	s := newTokenStore(t, true, writerToken, kv.Token{Name: "web"}, kv.Token{Name: "old"})
	for _, name := range []string{"web", "old"} {
		s.do(kv.Command{Op: kv.OpDeleteToken, Key: name, Wall: revokedAt, Revised: true})
	}
	s.wantRevoked(t, "web", revokedAt)
	s.as(t, "writer", 200, "POST /v1/kv?restore", backupWithDeleted(t, "web", "old"))
}

// Revocations survive any number of restores, however many commands they need. A user may have been called root.
func TestRevocationsSurviveRepeatedRestores(t *testing.T) {
	names := []string{"root"}
	for i := range restore.MaxChunkRevocations + 1 {
		names = append(names, fmt.Sprintf("%0*d", kv.MaxName, i))
	}
	backup := backupWithDeleted(t, names...)
	var s *tokenStore
	for range 2 {
		s = newTokenStore(t, true)
		s.as(t, "root", 200, "POST /v1/kv?restore", backup)
		s.as(t, "root", 200, "POST /v1/kv?restore", backup)
		backup = s.as(t, "root", 200, "GET /v1/kv?tokens=true", "")
	}
	for _, name := range names {
		s.wantRevoked(t, name, revokedAt)
	}
}

func TestTokenThatExpiredAfterBackupStaysRevoked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expiry := time.Now().Add(time.Minute)
		backup := newTokenStore(t, true, kv.Token{Name: "web", TTL: time.Minute}).as(t, "root", 200, "GET /v1/kv?tokens=true", "")
		time.Sleep(time.Hour)
		s := newTokenStore(t, true)
		s.as(t, "root", 200, "POST /v1/kv?restore", backup)
		s.wantRevoked(t, "web", expiry.UnixMilli())
	})
}

// belowLevel3 is a cluster that rejects the commands of feature level 3 until a certain time.
type belowLevel3 struct {
	*referenceBackend
	err   error
	until time.Time
}

func (b belowLevel3) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	if c.Level() >= 3 && time.Now().Before(b.until) {
		return kv.Result{}, b.err
	}
	return b.referenceBackend.Propose(ctx, c)
}

// A cluster that cannot record revocations refuses the restore.
func TestRestoreRevocationsBelowLevel3(t *testing.T) {
	for _, row := range []struct {
		err   error
		lasts time.Duration
		want  int64
	}{
		{errs.Unsupported, time.Hour, 0},
		{errs.NewCluster, time.Hour, 0},
		{errs.NewCluster, time.Second, revokedAt},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newTokenStore(t, true)
			cluster := belowLevel3{s.referenceBackend, row.err, time.Now().Add(row.lasts)}
			registry := prometheus.NewRegistry()
			s.Handler = New(cluster, testHandlers, testLimits(), s.access, NewMetrics(registry, s.access), registry, zap.NewNop())

			if row.want == 0 {
				s.wantRefusal(t, "root", backupWithDeleted(t, "web"), "feature level 3")
				return
			}
			s.as(t, "root", 200, "POST /v1/kv?restore", backupWithDeleted(t, "web"))
			s.as(t, "admin", 200, "GET /v1/kv/a", "")
			s.wantRevoked(t, "web", row.want)
		})
	}
}
