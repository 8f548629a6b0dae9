package access

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/semaphore"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
)

// stateTokens are the tokens of a state that no goroutine changes.
type stateTokens struct{ *kv.State }

func (stateTokens) CatchUp(context.Context) error     { return nil }
func (stateTokens) AwaitReplay(context.Context) error { return nil }
func (stateTokens) Replaying() bool                   { return false }

func (stateTokens) TokensVersion() replica.TokensVersion { return replica.TokensVersion{} }

func (s stateTokens) apply(commands ...kv.Command) {
	s.Apply(s.Applied()+1, &kv.Batch{Commands: commands}, nil)
}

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

const testMaxLogins = 256

func loginOptions(ctx context.Context) LoginOptions {
	return LoginOptions{
		MaxLogins:     testMaxLogins,
		StoreDeadline: func() (context.Context, context.CancelFunc) { return context.WithCancel(ctx) },
	}
}

func login(ctx context.Context, a *Access, addr, user, password string) (string, error) {
	return (&Caller{Access: a, Credentials: Credentials{Addr: addr}}).Login(ctx, user, password, loginOptions(ctx))
}

// withApp returns the rules for the user app with the password "right", and its token. Until the test ends, derivations
// are fast and have one CPU.
func withApp(t *testing.T) (_ *Access, token string) {
	t.Cleanup(cheapPasswords())
	before := cpus
	cpus = semaphore.NewWeighted(1)
	t.Cleanup(func() { cpus = before })
	token, hash := derive("app", "right", "salt")
	return loadUsers(t, kv.Token{Name: "app", Salt: "salt", Hash: hash, Bcrypt: "bcrypt"}), token
}

// occupyCPU makes logins wait until release is called.
func occupyCPU(t *testing.T) (release func()) {
	if !cpus.TryAcquire(1) {
		t.Fatal("the CPU is in use")
	}
	return func() { cpus.Release(1) }
}

// Wrong passwords do not lock out the user or the address, and they delay another address by only one check. All
// addresses of an IPv6 network count as one.
func TestAddressesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, want := withApp(t)
		release := occupyCPU(t)
		const guesses = 100
		var rejected atomic.Int64
		var clients sync.WaitGroup
		for i := range guesses {
			clients.Go(func() {
				if _, err := login(t.Context(), a, fmt.Sprintf("[2001:db8::%x]:1", i), "app", "wrong"); err == ErrWrongPassword {
					rejected.Add(1)
				}
			})
		}
		synctest.Wait()
		var accepted atomic.Int64
		for _, addr := range []string{"[2001:db8::1]:1", "10.0.0.1:1"} {
			clients.Go(func() {
				if token, err := login(t.Context(), a, addr, "app", "right"); token != want || err != nil {
					t.Errorf("from %s: %q, %v", addr, token, err)
				}
				accepted.Add(1)
			})
		}
		synctest.Wait()

		// This takes the CPU after the logins that are already waiting for it.
		clients.Go(func() { _ = cpus.Acquire(t.Context(), 1) }) // the context does not end
		synctest.Wait()
		release()
		time.Sleep(guessTime)
		synctest.Wait()
		if rejected.Load() != 1 || accepted.Load() != 1 {
			t.Errorf("the first round checked %d wrong and %d right passwords, want 1 each", rejected.Load(), accepted.Load())
		}
		release()
		clients.Wait()
		if rejected.Load() != guesses || a.logins.queues.Len() > 0 {
			t.Errorf("%d guesses were checked, and %d logins are still queued", rejected.Load(), a.logins.queues.Len())
		}
	})
}

// Logins wait until their deadline, even with a password that the member remembers. One address can fill only half of
// the queue.
func TestLoginQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := withApp(t)
		if _, err := login(t.Context(), a, "10.0.0.1:1", "app", "right"); err != nil {
			t.Fatal(err)
		}
		defer occupyCPU(t)()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var waited atomic.Int64
		var clients sync.WaitGroup
		for _, addr := range append(slices.Repeat([]string{"10.0.0.1:1"}, testMaxLogins), "10.0.0.2:1") {
			clients.Go(func() {
				if _, err := login(ctx, a, addr, "app", "right"); !errors.Is(err, errs.Overloaded) {
					t.Errorf("%v, want %v", err, errs.Overloaded)
				}
				if ctx.Err() != nil {
					waited.Add(1)
				}
			})
			synctest.Wait()
		}
		clients.Wait()
		if want := int64(testMaxLogins/2 + 1); waited.Load() != want {
			t.Errorf("%d logins waited, want %d", waited.Load(), want)
		}
	})
}

// Neither a fast CPU nor a remembered password speeds up guessing, even from many addresses.
func TestGuessesTakeTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := withApp(t)
		start := time.Now()
		if _, err := login(t.Context(), a, "10.0.0.1:1", "app", "wrong"); err != ErrWrongPassword {
			t.Fatal(err)
		}
		if _, err := login(t.Context(), a, "10.0.0.1:1", "app", "right"); err != nil {
			t.Fatal(err)
		}
		const guesses = 20
		var clients sync.WaitGroup
		for i := range guesses - 1 {
			clients.Go(func() {
				if _, err := login(t.Context(), a, fmt.Sprintf("10.0.0.%d:1", i), "app", "wrong"); err != ErrWrongPassword {
					t.Error(err)
				}
			})
		}
		clients.Wait()
		if took := time.Since(start); took != guesses*guessTime {
			t.Errorf("%d guesses took %v", guesses, took)
		}
	})
}

// One derivation serves all addresses. The token remains valid until the user gets a different password.
func TestPasswordIsRememberedUntilItChanges(t *testing.T) {
	a, want := withApp(t)
	setPassword := func(password string) (bcryptHash string) {
		change := &kv.AuthChange{Op: kv.SetPassword, User: "app"}
		if err := (&Caller{Access: a}).HashPassword(t.Context(), change, password); err != nil {
			t.Fatal(err)
		}
		a.Tokens.(stateTokens).Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpAuth, Auth: change}}}, nil)
		return change.Bcrypt
	}
	if hash := setPassword("right"); hash != "bcrypt" {
		t.Errorf("the same password changed the hash for etcd to %q, want it unchanged", hash)
	}
	for _, addr := range []string{"10.0.0.1:1", "10.0.0.2:1"} {
		if token, err := login(t.Context(), a, addr, "app", "right"); token != want || err != nil {
			t.Errorf("from %s: %q, %v", addr, token, err)
		}
		stretch = func(password, salt string) []byte { return cheapStretch(password, salt+"for another token") }
	}

	if hash := setPassword("new"); bcrypt.CompareHashAndPassword([]byte(hash), []byte("new")) != nil {
		t.Errorf("the hash for etcd is %q, want a hash of the new password", hash)
	}
	if _, err := login(t.Context(), a, "10.0.0.1:1", "app", "right"); err != ErrWrongPassword {
		t.Errorf("the old password: %v", err)
	}
	if token, err := login(t.Context(), a, "10.0.0.1:1", "app", "new"); token == want || err != nil {
		t.Errorf("the new password: %q, %v", token, err)
	}
}

// A login that is waiting for its turn when the password changes is checked against the new password.
func TestPasswordChangesDuringLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := withApp(t)
		release := occupyCPU(t)
		result := make(chan error)
		go func() {
			_, err := login(t.Context(), a, "10.0.0.1:1", "app", "right")
			result <- err
		}()
		synctest.Wait()
		change := &kv.AuthChange{Op: kv.SetPassword, User: "app", Salt: "new", Hash: [32]byte{1}}
		a.Tokens.(stateTokens).apply(kv.Command{Op: kv.OpAuth, Auth: change})
		release()
		if err := <-result; err != ErrWrongPassword {
			t.Errorf("the login with the old password returned %v, want %v", err, ErrWrongPassword)
		}
	})
}

// A login needs the user's current password or the user's own token. Only a token is accepted without a majority.
func TestLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withApp(t)
		password := strings.Repeat("p", maxPassword)
		token, hash := derive("app", password, "salt")
		etcdHash, err := bcrypt.GenerateFromPassword([]byte("other"), bcrypt.MinCost)
		if err != nil {
			t.Fatal(err)
		}
		user := &kv.AuthChange{Op: kv.AddUser, User: "app", Salt: "salt", Hash: hash, Bcrypt: string(etcdHash)}
		addUser := kv.Command{Op: kv.OpAuth, Auth: user}
		a, _ := withSecret(addUser)
		isolated, tokens := withSecret(addUser)
		tokens.err = errs.ReadTimeout
		lagging, tokens := withSecret()
		tokens.missing = []kv.Command{addUser}
		open, _ := withSecret(addUser)
		open.Root = nil

		for _, row := range []struct {
			name           string
			access         *Access
			user, password string
			err            error
		}{
			{"password that matches only etcd's hash", a, "app", "other", ErrWrongPassword},
			{"password", a, "app", password, nil},
			{"password with bytes that etcd ignored", a, "app", password + "x", nil},
			{"token of another user", a, "admin", token, ErrWrongPassword},
			{"password without a majority", isolated, "app", password, errs.ReadTimeout},
			{"token without a majority", isolated, "app", token, nil},
			{"new token", lagging, "app", token, nil},
			{"cluster that requires no tokens", open, Anonymous, "anything", ErrNoLogin},
		} {
			want := token
			if row.err != nil {
				want = ""
			}
			got, err := login(t.Context(), row.access, "10.0.0.1:1", row.user, row.password)
			if got != want || !errors.Is(err, row.err) {
				t.Errorf("%s: Login returned %q and %v, want %q and %v", row.name, got, err, want, row.err)
			}
		}
	})
}

// A new password must not be longer than the part that logins check.
func TestLongPasswordIsRejected(t *testing.T) {
	a, _ := withApp(t)
	err := (&Caller{Access: a}).HashPassword(t.Context(), &kv.AuthChange{}, strings.Repeat("p", maxPassword+1))
	if !errors.Is(err, errs.BadRequest) {
		t.Errorf("HashPassword returned %v, want %v", err, errs.BadRequest)
	}
}

// The member can remember a login for each user, but the logins of deleted users do not accumulate.
func TestKnownLoginsAreLimited(t *testing.T) {
	var l logins
	most := 0
	for i := range 2 * maxKnownLogins {
		l.remember(strconv.Itoa(i), knownLogin{})
		most = max(most, len(l.mu.known))
	}
	if most != maxKnownLogins+1 {
		t.Errorf("the member remembered up to %d logins, want %d", most, maxKnownLogins+1)
	}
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
			t.Errorf("the login of %q returned %v, want %v", user, err, ErrWrongPassword)
		}
	}
	if _, err := login(t.Context(), a, "10.0.0.2:1", "a_b c", "right\x00right"); err != ErrWrongPassword {
		t.Errorf("a login with the password repeated returned %v, want %v", err, ErrWrongPassword)
	}
	options := loginOptions(t.Context())
	options.Convert = func(change *kv.AuthChange) error {
		a.Tokens.(stateTokens).Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpAuth, Auth: change}}}, nil)
		return nil
	}
	token, err := (&Caller{Access: a}).Login(t.Context(), "a_b c", "right", options)
	if err != nil {
		t.Fatalf("could not log in with the right password: %v", err)
	}
	user, err := (&Caller{Access: a, Credentials: Credentials{Authorization: []string{"Bearer " + token}}}).lookupToken()
	if err != nil {
		t.Fatalf("could not look up the token from the login: %v", err)
	}
	if user.Name != "a_b c" || user.Bcrypt != string(old) {
		t.Errorf("the token belongs to %q with the bcrypt hash %q, want %q with %q",
			user.Name, user.Bcrypt, "a_b c", old)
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
		a := loadUsers(t, kv.Token{Name: "app"}, kv.Token{Name: "/member/1"}) // a member's URI names no token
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
			if c.want == "" {
				if !errors.Is(err, errs.Unauthenticated) {
					t.Errorf("%+v: Authorize returned %v, want %v", c, err, errs.Unauthenticated)
				}
			} else if err != nil || caller.Token.Name != c.want {
				t.Errorf("%+v: the caller has the token %+v with error %v, want the token %q",
					c, caller.Token, err, c.want)
			}
		}
		if logged := logs.FilterField(zap.String("subject", chain[0].Subject.String())).Len(); (logged == 1) != (c.want == "") {
			t.Errorf("%+v: the log is %v, want the subject logged once if and only if it is refused", c, logs.All())
		}
	}
}

// cheapPasswords speeds up derivations until the returned function is called.
func cheapPasswords() (restore func()) {
	before := stretch
	stretch = cheapStretch
	return func() { stretch = before }
}

func cheapStretch(password, salt string) []byte {
	sum := sha256.Sum256([]byte(salt + password))
	return sum[:]
}

// If the derivation changed, no existing user could log in.
func TestDerivationIsStable(t *testing.T) {
	const want = "72491240dd21097ff4297c021d37706197260881eefcbb1d4161ffd4fe8dec04" // from libargon2
	if got := fmt.Sprintf("%x", stretch("password", "a salt of a user")); got != want {
		t.Errorf("the secret is %s, want %s", got, want)
	}
}

func BenchmarkDerive(b *testing.B) {
	for b.Loop() {
		derive("app", "password", "salt")
	}
}

// A machine cannot get more turns by changing its port or its address within an IPv6 network, even a link-local one.
func TestCallerHost(t *testing.T) {
	for addr, want := range map[string]string{
		"10.0.0.1:1":          "10.0.0.1",
		"[2001:db8::1]:1":     "2001:db8::",
		"[2001:db8:0:1::1]:1": "2001:db8:0:1::",
		"[fe80::1%eth0]:1":    "fe80::",
	} {
		if got := (&Caller{Credentials: Credentials{Addr: addr}}).host(); got != want {
			t.Errorf("the host of %s is %q, want %q", addr, got, want)
		}
	}
}
