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
		want      int64
		omitted   string // part of the reason
	}{
		"new cluster":     {true, nil, "root", "", revokedAt, ""},
		"anonymous":       {false, nil, "", "&allow_anonymous", revokedAt, ""},
		"in one piece":    {true, nil, "root", "&atomic", revokedAt, ""},
		"declined tokens": {true, nil, "root", "&tokens=false", revokedAt, ""},
		"skipped tokens":  {true, []kv.Token{appToken}, "root", "", revokedAt, ""},
		"name in use":     {true, []kv.Token{{Name: "web"}}, "root", "", 0, "delete the token and create it again"},
		"no right":        {true, []kv.Token{writerToken}, "writer", "", 0, "certificates, because the token writer may not"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTokenStore(t, row.secret, row.before...)
			got := s.as(t, row.by, 200, "POST /v1/kv?restore"+row.query, backup)
			if strings.Contains(got, `"web"`) != (row.omitted != "") || !strings.Contains(got, row.omitted) {
				t.Errorf("the restore returned %s, want web to be omitted for the reason %q", got, row.omitted)
			}
			s.wantRevoked(t, "web", row.want)
		})
	}
}

// Revocations survive any number of restores, however many commands they need. A user may have been called root.
func TestRevocationsSurviveRepeatedRestores(t *testing.T) {
	names := []string{"root"}
	for i := range maxChunkRevocations + 1 {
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

// A cluster that cannot record revocations still gets the keys and the tokens, and the response says what is missing.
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

			got := s.as(t, "root", 200, "POST /v1/kv?restore", backupWithDeleted(t, "web"))
			if warns := strings.Contains(got, "feature level 3"); warns != (row.want == 0) {
				t.Errorf("with %q for %v, the restore returned %s", row.err, row.lasts, got)
			}
			s.as(t, "admin", 200, "GET /v1/kv/a", "")
			s.wantRevoked(t, "web", row.want)
		})
	}
}
