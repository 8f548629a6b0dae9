package access

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/crypto/bcrypt"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// stateTokens are the tokens of a state that no goroutine changes.
type stateTokens struct{ *kv.State }

func (stateTokens) FreshTokens(context.Context) error { return nil }

func loadUsers(t *testing.T, users ...kv.Token) *Access {
	l := kv.NewLoader(0)
	for _, u := range users {
		u.User = true
		if err := l.AddUser(u); err != nil {
			t.Fatal(err)
		}
	}
	l.EnableAuth()
	return &Access{Tokens: stateTokens{l.State(1)}, Log: zap.NewNop()}
}

func login(ctx context.Context, a *Access, addr, user, password string) (string, error) {
	return (&Caller{Access: a, Credentials: Credentials{Addr: addr}}).Login(ctx, user, password, nil)
}

// A client that guesses gets one attempt per second, even with many connections and addresses in one IPv6 network. It
// delays neither other users nor other machines.
func TestGuessingIsLimited(t *testing.T) {
	defer cheapPasswords()()
	synctest.Test(t, func(t *testing.T) {
		want, hash := derive("app", "right", "salt")
		_, other := derive("other", "right", "salt")
		a := loadUsers(t, kv.Token{Name: "app", Salt: "salt", Hash: hash}, kv.Token{Name: "other", Salt: "salt", Hash: other})
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		results := make(chan error, 200)
		var guessers sync.WaitGroup
		for i := range cap(results) {
			guessers.Go(func() {
				_, err := login(ctx, a, fmt.Sprintf("[2001:db8::%x]:1", i), "app", fmt.Sprint(i))
				results <- err
			})
		}
		synctest.Wait()
		start := time.Now()
		token, err1 := login(ctx, a, "10.0.0.1:1", "app", "right")
		_, err2 := login(ctx, a, "[2001:db8::1]:1", "other", "right")
		if token != want || err1 != nil || err2 != nil || time.Since(start) > 0 {
			t.Errorf("%q, %v, %v after %v", token, err1, err2, time.Since(start))
		}
		guessers.Wait()
		close(results)
		count := map[error]int{}
		for err := range results {
			count[err]++
		}
		if count[ErrWrongPassword] != 3 || count[errs.Overloaded] != 197 {
			t.Errorf("results in 2.5 s: %v", count)
		}
		<-time.After(guessInterval)

		// From an address where the user has logged in before, it can also do so while another client guesses.
		for range knownGuesses - 1 {
			if _, err := login(t.Context(), a, "10.0.0.1:2", "app", "wrong"); err != ErrWrongPassword {
				t.Fatal(err)
			}
		}
		start = time.Now()
		for i, wait := range []time.Duration{0, 0, guessInterval} {
			_, err := login(t.Context(), a, "10.0.0.1:2", "app", []string{"right", "wrong"}[i%2])
			if (err == nil) != (i%2 == 0) || time.Since(start) != wait {
				t.Errorf("login %d: %v after %v, want it after %v", i, err, time.Since(start), wait)
			}
		}
		<-time.After(guessInterval)
		synctest.Wait()
		if n := len(a.logins.queues); n > 0 {
			t.Errorf("%d queues remain", n)
		}
	})
}

// The hash in an etcd snapshot is not a credential; only the password is.
func TestPasswordFromEtcd(t *testing.T) {
	defer cheapPasswords()()
	old, err := bcrypt.GenerateFromPassword([]byte("right"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	a := loadUsers(t, kv.Token{Name: "a_b c", Salt: "salt", Bcrypt: string(old)}, kv.Token{Name: "certificate only"})
	for user, password := range map[string]string{"a_b c": string(old), "certificate only": "", "unknown": "right"} {
		if _, err := login(t.Context(), a, "10.0.0.1:1", user, password); err != ErrWrongPassword {
			t.Errorf("%s: %v", user, err)
		}
	}
	if _, err := login(t.Context(), a, "10.0.0.2:1", "a_b c", "right\x00right"); err != ErrWrongPassword {
		t.Errorf("a repetition of the password: %v", err)
	}
	token, err := (&Caller{Access: a}).Login(t.Context(), "a_b c", "right", func(change *kv.AuthChange) error {
		a.Tokens.(stateTokens).Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpAuth, Auth: change}}}, nil)
		return nil
	})
	user, lookup := (&Caller{Access: a, Credentials: Credentials{Authorization: []string{"Bearer " + token}}}).lookupToken()
	if err != nil || lookup != nil || user.Name != "a_b c" || user.Bcrypt != string(old) {
		t.Errorf("%+v, %v, %v", user, err, lookup)
	}
}

func TestClientCertAuth(t *testing.T) {
	for _, c := range []struct{ flag, name, uri, want string }{
		{"", "app", "", ""},
		{"root", "anything", "", "root"},
		{"app", "root", "", "app"},
		{"cn", "app", "", "app"},
		{"cn", "unknown", "", ""},
		{"cn", "", "", ""},
		{"cn", "root", "pontoon://here/token/app", "app"},
		{"root", "root", "pontoon://here/member/1", ""},
		{"root", "root", "pontoon://elsewhere/token/root", ""},
		{"etcd", "app", "pontoon://here/token/root", "app"},
		{"cn", "app", "spiffe://example.com/app", "app"},
	} {
		a := loadUsers(t, kv.Token{Name: "app"})
		core, logs := observer.New(zap.WarnLevel)
		a.CertAuth, a.Cluster, a.Log, a.Trusts = c.flag, "here", zap.New(core), func(*tls.ConnectionState) bool { return true }
		if c.flag == "etcd" {
			a.CertAuth, a.Cluster = "cn", ""
		}
		uri, _ := url.Parse(c.uri)
		chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: c.name, Country: []string{"DE"}}, URIs: []*url.URL{uri}}}
		state := &tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
		for range 3 {
			caller := Caller{Access: a, Credentials: Credentials{TLS: state}}
			err := caller.Authorize(NoRight, func() (context.Context, context.CancelFunc) { return context.WithCancel(t.Context()) })
			if c.want == "" && !errors.Is(err, errs.Unauthenticated) || c.want != "" && (err != nil || caller.Token.Name != c.want) {
				t.Errorf("%+v: %+v, %v", c, caller.Token, err)
			}
		}
		if logged := logs.FilterField(zap.String("subject", chain[0].Subject.String())).Len(); (logged == 1) != (c.want == "") {
			t.Errorf("%+v: logged %v", c, logs.All())
		}
	}
}

// cheapPasswords speeds up derivations until the returned function is called.
func cheapPasswords() (restore func()) {
	before := iterations
	iterations = 1
	return func() { iterations = before }
}

func BenchmarkDerive(b *testing.B) {
	for b.Loop() {
		derive("app", "password", "salt")
	}
}
