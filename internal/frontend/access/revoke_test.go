package access

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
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

// The shared context ends when the first certificate expires. A later expiry does not postpone that, and a certificate
// that has already expired does not make all requests check their credentials again.
func TestUnchangedEndsAtFirstExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := withSecret()
		var unchanged context.Context
		for _, left := range []time.Duration{time.Minute, -time.Minute, 2 * time.Minute} {
			c := &Caller{Access: a, Credentials: withCertificate("app")}
			c.TLS.PeerCertificates[0].NotAfter = time.Now().Add(left)
			unchanged = c.Unchanged()
		}
		start := time.Now()
		<-unchanged.Done()
		if took := time.Since(start); took < time.Minute || took > time.Minute+time.Second/2 {
			t.Errorf("the context ended after %v, want a minute and at most half a second", took)
		}
	})
}

// A revoked request is interrupted regularly until it stops. Nothing happens before the revocation.
func TestRevokedRequestIsInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := withSecret()
		var rootTokens atomic.Value
		rootTokens.Store([]string{rootToken})
		a.Root = func() []string { return rootTokens.Load().([]string) }
		c := mustAuthorize(t, a, withToken(rootToken), NoRight)
		var interrupts atomic.Int64
		ctx, stop := c.UntilRevoked(t.Context(), func() { interrupts.Add(1) })
		_, stopOther := c.UntilRevoked(t.Context(), nil) // interrupt is optional
		defer stopOther()
		check := func(when string, wantCause error, wantInterrupts bool) {
			t.Helper()
			time.Sleep(5 * pollInterval)
			synctest.Wait()
			n := interrupts.Swap(0)
			asExpected := (wantInterrupts && n > 1) || (!wantInterrupts && n == 0)
			if cause := context.Cause(ctx); cause != wantCause || !asExpected {
				t.Errorf("%s: the cause is %v after %d interrupts, want %v and regular interrupts: %t",
					when, cause, n, wantCause, wantInterrupts)
			}
		}
		check("before the revocation", nil, false)
		rootTokens.Store([]string{"ptn_root_new"})
		check("after the secret was replaced", ErrUnknownToken, true)
		stop()
		check("after stop", ErrUnknownToken, false)
	})
}

// A request that has stopped leaves neither its context nor a check behind, even if it stops during a check.
func TestStopEndsChecks(t *testing.T) {
	for _, duringCheck := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a, _ := withSecret()
			c := mustAuthorize(t, a, withCertificate("root"), NoRight)
			var checks atomic.Int64
			resume := make(chan struct{})
			a.Trusts = func(*tls.ConnectionState) bool {
				checks.Add(1)
				<-resume
				return false
			}
			ctx, stop := c.UntilRevoked(t.Context(), nil)
			if duringCheck {
				time.Sleep(pollInterval)
				synctest.Wait()
			}
			stop()
			checks.Store(0)
			err := ctx.Err()
			close(resume)
			time.Sleep(time.Minute)
			if n := checks.Load(); n > 0 || err == nil {
				t.Errorf("during a check: %t: stop left %d checks and the error %v, want none and a canceled context",
					duringCheck, n, err)
			}
		})
	}
}

// A request ends if its client loses its identity or a right that the request has used, but not for other changes.
func TestStillAllowed(t *testing.T) {
	reader := []kv.Grant{{Prefix: "a"}}
	update := func(u kv.Update) kv.Command { return kv.Command{Op: kv.OpUpdateToken, Key: "app", Update: &u} }
	for _, row := range []struct {
		name    string
		command kv.Command
		want    error
	}{
		{"unused right", update(kv.Update{Rights: &kv.Rights{Grants: reader, Cluster: true}}), nil},
		{"right to manage the cluster", update(kv.Update{Rights: &kv.Rights{Grants: reader}}), errs.Forbidden},
		{"right to read the key", update(kv.Update{Rights: &kv.Rights{Cluster: true}}), errs.Forbidden},
		{"new secret", update(kv.Update{Hash: [32]byte{1}}), ErrUnknownToken},
		{"tokens are no longer required", kv.Command{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.AuthDisable}}, nil},
	} {
		a, tokens := withSecret(createApp(kv.Rights{Grants: reader, Cluster: true, Tokens: true}))
		a.Root = nil
		c := mustAuthorize(t, a, withToken(appToken), ChangeCluster)
		if err := c.CheckRead(record.SingleKey("a")); err != nil {
			t.Fatalf("CheckRead returned %v for a readable key, want no error", err)
		}
		if err := c.CheckRead(record.SingleKey("b")); !errors.Is(err, errs.Forbidden) {
			t.Fatalf("CheckRead returned %v for another key, want %v", err, errs.Forbidden)
		}
		tokens.apply(row.command)
		if err := c.StillAllowed(); !errors.Is(err, row.want) {
			t.Errorf("%s: StillAllowed returned %v, want %v", row.name, err, row.want)
		}
	}
}

// Requests that did not need a token continue while nothing changes, and can read all keys once they are authorized.
func TestStillAllowedWithoutToken(t *testing.T) {
	a, _ := withSecret()
	a.Open = true
	if err := (&Caller{Access: a, Credentials: withToken(rootToken)}).StillAllowed(); err != nil {
		t.Errorf("before Authorize, StillAllowed returned %v, want no error", err)
	}
	c := mustAuthorize(t, a, Credentials{}, NoRight)
	if err := errors.Join(c.CheckRead(record.Span{}), c.StillAllowed()); err != nil {
		t.Errorf("with --insecure, CheckRead and StillAllowed returned %v, want no error", err)
	}
}

// A request does not continue under the name of a revoked certificate, even if clients without a token have all rights.
func TestRevokedCertificateDoesNotContinueAsAnonymous(t *testing.T) {
	a, _ := withSecret(createToken(Anonymous, kv.AllRights))
	c := mustAuthorize(t, a, withCertificate("root"), NoRight)
	a.Trusts = func(*tls.ConnectionState) bool { return false }
	if err := c.StillAllowed(); err != ErrUnknownToken {
		t.Errorf("StillAllowed returned %v, want %v", err, ErrUnknownToken)
	}
}

// A command names its sender and everything that can revoke its credentials, so that the state machine can refuse it.
// Nothing that is derived from the cluster's secret enters the log.
func TestSign(t *testing.T) {
	secretID := kv.SecretID(appHash)
	for _, row := range []struct {
		name            string
		hasRoot, hasTLS bool
		credentials     Credentials
		by              string
		want            kv.CheckedCredentials
	}{
		{"token", true, true, withToken(appToken), "app@1", kv.CheckedCredentials{Secret: secretID, Version: 2}},
		{"token without TLS", false, false, withToken(appToken), "app@1", kv.CheckedCredentials{Secret: secretID}},
		{"root token", true, false, withToken(rootToken), "", kv.CheckedCredentials{Version: 2}},
		{"certificate", false, true, withCertificate("app"), "app@1", kv.CheckedCredentials{Version: 2}},
	} {
		a, _ := withSecret(createApp(kv.AllRights), kv.Command{Op: kv.OpCredentialsChanged})
		if !row.hasRoot {
			a.Root = nil
		}
		if !row.hasTLS {
			a.Trusts = nil
		}
		command := kv.Command{By: "earlier", Credentials: kv.CheckedCredentials{Secret: 1, Version: 1}}
		mustAuthorize(t, a, row.credentials, NoRight).Sign(&command)
		if command.By != row.by || command.Credentials != row.want {
			t.Errorf("%s: the command is from %q with %+v, want %q with %+v",
				row.name, command.By, command.Credentials, row.by, row.want)
		}
	}
}
