package identity

import (
	"crypto/x509"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/secret"
)

func TestCertificateAboutToExpire(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for _, x := range []struct {
		lifetime, left time.Duration
		want           bool
	}{
		{365 * day, 6 * day, false},
		{365 * day, 4 * day, true},
		{365 * day, -day, true},
		{day, 7 * time.Hour, false},
		{day, 3 * time.Hour, true},
	} {
		var id Identity
		end := now.Add(x.left)
		id.current.Store(&certificates{leaf: &x509.Certificate{NotBefore: end.Add(-x.lifetime), NotAfter: end}})
		if err := id.checkExpiry(now); (err != nil) != x.want {
			t.Errorf("%v of %v left: %v", x.left, x.lifetime, err)
		}
	}
}

// Follow reports a certificate that has not been renewed and a reload that hangs, until these problems are resolved.
func TestFollowReportsProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "secret")
		write(t, file, string(secret.New()))
		id := open(t, Config{SecretFile: file})
		id.Log = logging.TrackFailures(zap.NewNop())
		resume := make(chan struct{})
		id.OnTrust = func() { <-resume } // blocks a reload, as a hung file system would
		check := func(when, problem string, want bool) {
			t.Helper()
			time.Sleep(hangTime + 2*reloadInterval)
			synctest.Wait() // a reload is due at the same time
			if got := strings.Join(logging.Failures(id.Log), "\n"); strings.Contains(got, problem) != want {
				t.Errorf("%s, the problems are %q; want them to include %q: %t", when, got, problem, want)
			}
		}

		write(t, file, "invalid")
		time.Sleep(secret.Lifetime - time.Hour)
		go id.Follow(t.Context())
		check("shortly before expiry", "has not been renewed", true)

		write(t, file, string(secret.New()))
		check("while a reload is hanging", errHung.Error(), true)

		close(resume)
		check("after the reload", "certificate", false)
	})
}
