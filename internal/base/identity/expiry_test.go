package identity

import (
	"crypto/x509"
	"testing"
	"time"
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
