package access

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/secret"
	"pontoon/internal/data/kv"
)

// A login is valid for requests that begin within its TTL, and nothing that is derived from it is valid for longer.
func TestLoginExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, permanent := withApp(t)
		a.LoginTTL = time.Minute
		token, err := login(t.Context(), a, "a:1", "app", "right")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute - time.Second)
		stream := mustAuthorize(t, a, withToken(token), NoRight)
		renewed, _ := login(t.Context(), a, "a:1", "app", token)
		time.Sleep(time.Second)

		if err := stream.StillAllowed(); err != nil {
			t.Errorf("a stream that began in time has ended with %v", err)
		}
		var command kv.Command
		stream.Sign(&command)
		if want := kv.SecretID(stream.Token.Hash); command.Credentials.Secret != want {
			t.Errorf("the stream's commands name the secret %x, want %x", command.Credentials.Secret, want)
		}

		fresh, _ := login(t.Context(), a, "a:1", "app", "right")
		mustAuthorize(t, a, withToken(fresh), NoRight)
		_, masked, _ := strings.Cut(token, ".")
		freshExpiry, _, _ := strings.Cut(fresh, ".")
		for name, expired := range map[string]string{
			"the token":                    token,
			"a login with the token":       renewed,
			"the token with a later time":  freshExpiry + "." + masked,
			"the token without its time":   "ptn_app_" + masked,
			"a token from before the flag": permanent,
		} {
			if _, err := authorize(a, withToken(expired), NoRight); err != ErrUnknownToken {
				t.Errorf("%s: Authorize returned %v, want %v", name, err, ErrUnknownToken)
			}
		}
	})
}

// Tokens without a password never depend on the setting.
func TestLoginTTLSparesOtherTokens(t *testing.T) {
	a, _ := withSecret(createApp(kv.Rights{}))
	a.LoginTTL = time.Minute
	mustAuthorize(t, a, withToken(appToken), NoRight)
}

// A certificate stays revoked when its name is used again, even if all of this happens within a second.
func TestCertificateStaysRevoked(t *testing.T) {
	deleted := time.UnixMilli(1_800_000_000_500)
	deleteApp := kv.Command{Op: kv.OpDeleteToken, Key: "app", Wall: deleted.UnixMilli(), Revised: true}
	a, _ := withSecret(createApp(kv.Rights{}), deleteApp, createApp(kv.Rights{}))
	a.Cluster = "c"
	ca, err := secret.New().ClientCA()
	if err != nil {
		t.Fatal(err)
	}

	for offset, want := range map[time.Duration]error{-time.Millisecond: errs.Unauthenticated, time.Millisecond: nil} {
		file, err := ca.IssueClient(secret.TokenURI("c", "app"), deleted.Add(offset), deleted.Add(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		pair, err := tls.X509KeyPair(file, file)
		if err != nil {
			t.Fatal(err)
		}
		foreign := &x509.Certificate{URIs: pair.Leaf.URIs, SerialNumber: ca.Cert.SerialNumber, NotBefore: deleted.Add(offset)}
		for _, cert := range []*x509.Certificate{pair.Leaf, foreign} {
			credentials := withCertificate("")
			credentials.TLS.PeerCertificates[0] = cert
			if _, err := authorize(a, credentials, NoRight); !errors.Is(err, want) {
				t.Errorf("for a certificate from %v after the deletion, Authorize returned %v, want %v", offset, err, want)
			}
		}
	}
}

// Adding a secret to a cluster does not make a password valid that etcd never checked.
func TestUncheckedPasswordIsRejected(t *testing.T) {
	t.Cleanup(cheapPasswords())
	hash, err := bcrypt.GenerateFromPassword([]byte("root"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	a, _ := withSecret(kv.Command{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.AddUser, User: "u", Salt: "salt", Bcrypt: string(hash)}})
	if _, err := login(t.Context(), a, "a:1", "u", "root"); err != ErrWrongPassword {
		t.Errorf("Login returned %v, want %v", err, ErrWrongPassword)
	}
}
