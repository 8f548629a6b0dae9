package access

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/identity"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
)

// countingTokens counts the lookups in a replica.
type countingTokens struct {
	replica.Replica
	lookups atomic.Int64
}

func (*countingTokens) CatchUp(context.Context) error     { return nil }
func (*countingTokens) AwaitReplay(context.Context) error { return nil }
func (*countingTokens) Replaying() bool                   { return false }

func (c *countingTokens) Token(name string) (kv.Token, bool) {
	c.lookups.Add(1)
	return c.Replica.Token(name)
}

func (c *countingTokens) apply(command kv.Command) {
	c.Lock()
	defer c.Unlock()
	c.State.Apply(c.State.Applied()+1, &kv.Batch{Commands: []kv.Command{command}}, nil)
}

func (c *countingTokens) setGrants(grants ...kv.Grant) {
	c.apply(kv.Command{Op: kv.OpUpdateToken, Key: "app", Update: &kv.Update{Rights: &kv.Rights{Grants: grants}}})
}

// An idle request does not look up its token, but ends within half a second after any revocation.
func TestIdleRequestsEndWhenRevoked(t *testing.T) {
	var distrusted atomic.Bool
	useNewRight := func(t *testing.T, c *Caller, tokens *countingTokens) {
		tokens.setGrants(kv.Grant{Prefix: "a"})
		if err := c.CheckRead(record.SingleKey("a")); err != nil {
			t.Fatal(err)
		}
	}
	for name, revoke := range map[string]func(*testing.T, *Caller, *countingTokens){
		"deleted token": func(_ *testing.T, _ *Caller, tokens *countingTokens) {
			tokens.apply(kv.Command{Op: kv.OpDeleteToken, Key: "app"})
		},
		"expired token": func(_ *testing.T, _ *Caller, tokens *countingTokens) {
			for _, clock := range []int64{1, 2 * time.Hour.Milliseconds()} {
				tokens.apply(kv.Command{Op: kv.OpAdvanceClock, Advance: kv.ClockAdvance{Clock: clock, Seen: 2}})
			}
		},
		"expired certificate": func(_ *testing.T, c *Caller, _ *countingTokens) {
			time.Sleep(time.Until(c.TLS.PeerCertificates[0].NotAfter))
		},
		"removed authority": func(_ *testing.T, c *Caller, _ *countingTokens) {
			distrusted.Store(true)
			c.Access.identity.TrustChanges.Store(1)
		},
		"right that exists only between two polls": func(t *testing.T, c *Caller, tokens *countingTokens) {
			useNewRight(t, c, tokens)
			tokens.setGrants()
		},
		"the same, but revoked by a snapshot": func(t *testing.T, c *Caller, tokens *countingTokens) {
			snapshot := tokens.Clone()
			useNewRight(t, c, tokens)
			if err := tokens.Replace(func() (*kv.State, error) { return snapshot, nil }); err != nil {
				t.Fatal(err)
			}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			distrusted.Store(false)
			c, tokens := callerWithCertificate(t, &distrusted)
			ctx, stop := c.UntilRevoked(t.Context(), nil)
			defer stop()
			time.Sleep(time.Second)
			tokens.lookups.Store(0)
			time.Sleep(time.Minute)
			if n := tokens.lookups.Load(); n > 0 || ctx.Err() != nil {
				t.Errorf("%s: an idle minute caused %d lookups and the error %v, want neither", name, n, ctx.Err())
			}
			revoke(t, c, tokens)
			time.Sleep(time.Second / 2)
			if ctx.Err() == nil {
				t.Errorf("%s: the request is still running after half a second, want it to end", name)
			}
		})
	}
}

// callerWithCertificate returns a client whose certificate names the token app, and outlasts maxPolling.
func callerWithCertificate(t *testing.T, distrusted *atomic.Bool) (*Caller, *countingTokens) {
	tokens := &countingTokens{}
	tokens.State = kv.NewClusterState()
	tokens.apply(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "admin", Rights: kv.AllRights}})
	tokens.apply(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "app", TTL: time.Hour}})
	chain := []*x509.Certificate{{NotAfter: time.Now().Add(maxPolling + time.Minute)}}
	c := &Caller{Access: &Access{
		Tokens:   tokens,
		Log:      zap.NewNop(),
		CertAuth: "app",
		Trusts:   func(*tls.ConnectionState) bool { return !distrusted.Load() && !time.Now().After(chain[0].NotAfter) },
		identity: &identity.Identity{},
	}}
	c.TLS = &tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
	if err := c.Authorize(NoRight, nil); err != nil {
		t.Fatal(err)
	}
	return c, tokens
}
