package access

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/fairshare"
)

const rootToken = "ptn_root_s"

var appToken, appHash = NewToken("app")

// createApp creates the token appToken.
func createApp(rights kv.Rights) kv.Command {
	return kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "app", Hash: appHash, Rights: rights}}
}

// laggingTokens applies the missing commands only when a request makes it catch up.
type laggingTokens struct {
	stateTokens
	missing []kv.Command
	err     error // returned by CatchUp
}

func (l *laggingTokens) CatchUp(context.Context) error {
	if l.err == nil {
		l.apply(l.missing...)
		l.missing = nil
	}
	return l.err
}

// withSecret returns the rules of a member that has a secret and has applied the commands. It trusts all certificates,
// and identifies them by their common name.
func withSecret(commands ...kv.Command) (*Access, *laggingTokens) {
	tokens := &laggingTokens{stateTokens: stateTokens{kv.NewClusterState()}}
	tokens.apply(commands...)
	return &Access{
		Tokens:   tokens,
		Log:      zap.NewNop(),
		Root:     func() []string { return []string{rootToken} },
		Trusts:   func(*tls.ConnectionState) bool { return true },
		CertAuth: "cn",
	}, tokens
}

func withToken(token string) Credentials { return withHeaders("Bearer " + token) }

func withHeaders(values ...string) Credentials { return Credentials{Authorization: values} }

func withCertificate(commonName string) Credentials {
	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: commonName}}}
	state := &tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
	return Credentials{TLS: state}
}

// authorize begins a request.
func authorize(a *Access, credentials Credentials, right Right) (*Caller, error) {
	c := &Caller{Access: a, Credentials: credentials}
	deadline := func() (context.Context, context.CancelFunc) { return context.WithCancel(context.Background()) }
	return c, c.Authorize(right, deadline)
}

func mustAuthorize(t *testing.T, a *Access, credentials Credentials, right Right) *Caller {
	t.Helper()
	c, err := authorize(a, credentials, right)
	if err != nil {
		t.Fatalf("Authorize returned %v, want no error", err)
	}
	return c
}

// A token cannot be derived from its name.
func TestNewTokenIsRandom(t *testing.T) {
	if token, hash := NewToken("app"); token == appToken || hash == appHash {
		t.Errorf("NewToken returned %s with the hash %x twice, want different secrets", token, hash)
	}
}

// A client gets only the token that its credentials prove.
func TestCredentialsIdentifyClient(t *testing.T) {
	a, _ := withSecret(createApp(kv.Rights{}))
	public, _ := withSecret(createToken(Anonymous, kv.Rights{}))
	empty, _ := withSecret()
	open, _ := withSecret()
	open.Open = true
	unverified := withCertificate("root")
	unverified.TLS.VerifiedChains = nil
	for _, row := range []struct {
		name        string
		access      *Access
		credentials Credentials
		want        string // the name of the token, or empty if the client is rejected
	}{
		{"token", a, withToken(appToken), "app"},
		{"wrong secret", a, withToken(appToken + "0"), ""},
		{"root token", a, withToken(rootToken), "root"},
		{"wrong root token", a, withToken(rootToken + "0"), ""},
		{"lowercase scheme", a, withHeaders("bearer " + appToken), "app"},
		{"other scheme", a, withHeaders("Digest " + appToken), ""},
		{"short header", a, withHeaders("x"), ""},
		{"two headers", a, withHeaders("Bearer "+appToken, "Bearer "+rootToken), ""},
		{"root certificate", a, withCertificate("root"), "root"},
		{"unverified certificate", a, unverified, ""},
		{"no credentials, with the token anonymous", public, Credentials{}, Anonymous},
		{"no credentials, before the first token", empty, Credentials{}, ""},
		{"no credentials, with --insecure", open, Credentials{}, Anonymous},
		{"unknown certificate, with --insecure", open, withCertificate("app"), ""},
	} {
		c, err := authorize(row.access, row.credentials, NoRight)
		if row.want == "" {
			if !errors.Is(err, errs.Unauthenticated) {
				t.Errorf("%s: Authorize returned %v, want %v", row.name, err, errs.Unauthenticated)
			}
		} else if err != nil || c.Token.Name != row.want {
			t.Errorf("%s: the client has the token %+v with error %v, want %q", row.name, c.Token, err, row.want)
		}
	}
}

// Managing the cluster and managing tokens are separate rights. A client without a token is asked for one.
func TestAuthorizeChecksRight(t *testing.T) {
	for _, rights := range []kv.Rights{{}, {Cluster: true}, {Tokens: true}} {
		a, _ := withSecret(createApp(rights), createToken(Anonymous, rights))
		has := map[Right]bool{NoRight: true, ChangeCluster: rights.Cluster, ManageTokens: rights.Tokens}
		for right := range has {
			for want, credentials := range map[error]Credentials{
				errs.Forbidden:       withToken(appToken),
				errs.Unauthenticated: {},
			} {
				if has[right] {
					want = nil
				}
				if _, err := authorize(a, credentials, right); !errors.Is(err, want) {
					t.Errorf("with %+v, Authorize(%d) returned %v, want %v", rights, right, err, want)
				}
			}
		}
	}
}

// A lagging member catches up before it rejects unknown credentials, and before it lets a client manage anything. Other
// requests do not need a majority.
func TestAuthorizeCatchesUp(t *testing.T) {
	log := []kv.Command{createApp(kv.AllRights), {Op: kv.OpDeleteToken, Key: "app"}}
	for _, row := range []struct {
		name               string
		applied, committed int // numbers of entries in log
		right              Right
		catchUp, want      error
	}{
		{"new token", 0, 1, NoRight, nil, nil},
		{"deleted token", 1, 2, ChangeCluster, nil, ErrUnknownToken},
		{"management without a majority", 1, 1, ManageTokens, errs.ReadTimeout, errs.ReadTimeout},
		{"other request without a majority", 1, 1, NoRight, errs.ReadTimeout, nil},
	} {
		for kind, credentials := range map[string]Credentials{
			"header":      withToken(appToken),
			"certificate": withCertificate("app"),
		} {
			a, tokens := withSecret(log[:row.applied]...)
			tokens.missing = log[row.applied:row.committed]
			tokens.err = row.catchUp
			if _, err := authorize(a, credentials, row.right); !errors.Is(err, row.want) {
				t.Errorf("%s, in a %s: Authorize returned %v, want %v", row.name, kind, err, row.want)
			}
		}
	}
}

// Only the root token is accepted before a restarted member has replayed its log, which may revoke any other token.
func TestOnlyRootTokenSkipsReplay(t *testing.T) {
	a, tokens := withSecret(createApp(kv.AllRights))
	a.Tokens = &replayingTokens{tokens.stateTokens, []kv.Command{{Op: kv.OpDeleteToken, Key: "app"}}}
	mustAuthorize(t, a, withToken(rootToken), NoRight)
	if !a.Tokens.Replaying() {
		t.Error("the root token waited for the replay, want it to be accepted at once")
	}
	if _, err := authorize(a, withToken(appToken), NoRight); err != ErrUnknownToken {
		t.Errorf("for a token that the log deletes, Authorize returned %v, want %v", err, ErrUnknownToken)
	}
}

// Clients with unknown tokens can make only a limited number of requests wait, and do not lock out known tokens.
func TestLookupsAreLimited(t *testing.T) {
	a, _ := withSecret(createApp(kv.Rights{}))
	a.lookups.Used.Store(MaxLookups)
	if _, err := authorize(a, withToken("guess"), NoRight); !errors.Is(err, errs.Overloaded) {
		t.Errorf("for an unknown token, Authorize returned %v, want %v", err, errs.Overloaded)
	}
	mustAuthorize(t, a, withToken(appToken), NoRight)
}

// A client sees its own leases, and other leases if it can read all their keys. It never sees a key that it may not
// read.
func TestReadLease(t *testing.T) {
	reader := kv.Grant{Prefix: "a"}
	for _, row := range []struct {
		name       string
		grant      kv.Grant
		own        bool
		keys, want []string
		err        error
	}{
		{"own lease", reader, true, []string{"a", "b"}, []string{"a"}, nil},
		{"readable keys", reader, false, []string{"a"}, []string{"a"}, nil},
		{"unreadable key", reader, false, []string{"a", "b"}, nil, errs.Forbidden},
		{"no keys", reader, false, nil, nil, errs.Forbidden},
		{"reader of all keys", kv.Grant{}, false, nil, nil, nil},
		{"writer of all keys", kv.Grant{Write: true, WriteOnly: true}, false, []string{"a"}, nil, nil},
	} {
		a, _ := withSecret(createApp(kv.Rights{Grants: []kv.Grant{row.grant}}))
		c := mustAuthorize(t, a, withToken(appToken), NoRight)
		lease := &kv.Lease{Keys: len(row.keys), By: "other@1"}
		if row.own {
			lease.By = c.Token.Principal
		}
		if got, err := c.ReadLease(lease, row.keys); !slices.Equal(got, row.want) || !errors.Is(err, row.err) {
			t.Errorf("%s: ReadLease returned %q and %v, want %q and %v", row.name, got, err, row.want, row.err)
		}
	}
}

// Guessing leaves a trace in the log, but cannot flood it. The log counts all attempts, and contains no secrets.
func TestGuessesAreLogged(t *testing.T) {
	const guess = "hunter2"
	for name, try := range map[string]func(*Access){
		"token":    func(a *Access) { _, _ = authorize(a, withToken(guess), NoRight) },
		"password": func(a *Access) { _, _ = login(context.Background(), a, "10.0.0.1:1", "unknown", guess) },
	} {
		synctest.Test(t, func(t *testing.T) {
			a, _ := withSecret()
			core, logs := observer.New(zap.WarnLevel)
			a.Log = zap.New(core)
			for range 3 {
				try(a)
			}
			time.Sleep(rejectionLogInterval)
			try(a)
			var calls []any
			for _, line := range logs.All() {
				calls = append(calls, line.ContextMap()["calls"])
			}
			if want := []any{int64(1), int64(3)}; !slices.Equal(calls, want) {
				t.Errorf("%s: the lines count %v attempts, want %v", name, calls, want)
			}
			if text := fmt.Sprint(logs.All()); strings.Contains(text, guess) {
				t.Errorf("%s: the log is %s, want it to omit the secret", name, text)
			}
		})
	}
}

// A token cannot take all slots, even if it has all rights. A released slot is available again.
func TestTokenGetsHalfOfSlots(t *testing.T) {
	const limit = 4
	a, _ := withSecret(createApp(kv.AllRights))
	c := mustAuthorize(t, a, withToken(appToken), NoRight)
	for i, want := range []error{nil, nil, errs.Overloaded} {
		if err := c.Acquire(limit); !errors.Is(err, want) {
			t.Errorf("with %d of %d slots, Acquire returned %v, want %v", i, limit, err, want)
		}
	}
	c.Release()
	if err := c.Acquire(limit); err != nil {
		t.Errorf("after Release, Acquire returned %v, want no error", err)
	}
}

// Known identifies a client from the local state alone.
func TestKnown(t *testing.T) {
	a, _ := withSecret(createApp(kv.Rights{}))
	for token, want := range map[string]string{appToken: "app@1", "guess": ""} {
		c := Caller{Access: a, Credentials: withToken(token)}
		if principal, ok := c.Known(); principal != want || ok != (want != "") {
			t.Errorf("for %s, Known returned %q and %t, want %q and %t", token, principal, ok, want, want != "")
		}
	}
}

// Other users cannot take the last slot from a user with the role root.
func TestRootUserGetsLastSlot(t *testing.T) {
	const limit = 4
	var s fairshare.Slots
	for i := range 10 {
		user := Caller{Token: &kv.Token{User: true, Principal: strconv.Itoa(i), Roles: []string{"app"}}}
		for s.Acquire(user.Principal(), limit) { // takes as many as it can
		}
	}
	admin := Caller{Token: &kv.Token{User: true, Principal: "admin@1", Roles: []string{kv.Root}}}
	if !s.Acquire(admin.Principal(), limit) {
		t.Error("the user with the role root gets no slot")
	}
}
