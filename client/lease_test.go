package client

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
)

// The context of a lock must end before the cluster can give the lock to another client. This is
// one TTL after the client sent the last request that was accepted, even if the response was late.
func TestLockEndsInTime(t *testing.T) {
	const ttl = 10 * time.Second
	created := responds(201, `{"key":"l","value":"","lease":"5","create_revision":7,"mod_revision":7}`)
	renewed := responds(200, "{}")
	for _, c := range []struct {
		name    string
		answers []member      // used one after the other
		ends    time.Duration // after this time, another client can acquire the lock
		least   time.Duration // the context must not end before this time
	}{
		{"no response", []member{created, frozen}, ttl, ttl / 2},
		{"all members are down", []member{created, down}, ttl, ttl / 2},
		{"late first response", []member{after(2*time.Second, created), frozen}, ttl, ttl / 2},
		{"one renewal", []member{created, renewed, frozen}, ttl/3 + ttl, ttl},
		{"one renewal with a late response", []member{created, after(time.Second, renewed), frozen}, ttl/3 + ttl, ttl},
		{"the lease was revoked", []member{created, failsWith(api.CodeLeaseNotFound, api.OutcomeNotApplied)}, ttl / 2, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				all := then(c.answers...)
				cl, _ := newFake(t, all, all)
				began := time.Now()
				lock, err := cl.Lock(t.Context(), "l", &LockOptions{TTL: ttl})
				if err != nil {
					t.Fatal(err)
				}
				<-lock.Context().Done()
				if held := time.Since(began); held > c.ends-ttl/10 || held < c.least {
					t.Errorf("the context ended after %v; another client can acquire the lock after %v", held, c.ends)
				}
				if cause := context.Cause(lock.Context()); errors.Is(cause, context.Canceled) {
					t.Errorf("the cause is %v", cause)
				}
				<-lock.stopped
			})
		})
	}
}

// A lock must be kept as long as one member responds. Its context ends with the context passed to
// Lock.
func TestLockSurvivesMemberFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		created := responds(201, `{"lease":"5","mod_revision":7}`)
		cl, _ := newFake(t, frozen, down, then(created, frozen, responds(200, "{}")), frozen)
		life, end := context.WithCancel(t.Context())
		lock, err := cl.Lock(life, "l", nil)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		if cause := context.Cause(lock.Context()); cause != nil {
			t.Errorf("lost: %v", cause)
		}
		end()
		<-lock.stopped
		if err := lock.Release(); err != nil {
			t.Error(err)
		}
	})
}

// Even with a short TTL, a lease must survive a member that stops responding or becomes unavailable.
func TestLeaseLeavesMember(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 2 * time.Second, 10 * time.Second} {
		for _, bad := range []member{frozen, failsWith(api.CodeNoLeader, api.OutcomeNotApplied)} {
			synctest.Test(t, func(t *testing.T) {
				cl, f := newFake(t, then(responds(201, `{"id":"5"}`), bad), after(ttl/10, responds(200, "{}")))
				lease, err := cl.Lease(t.Context(), ttl)
				if err != nil {
					t.Fatal(err)
				}
				time.Sleep(10 * ttl)
				if cause := context.Cause(lease.Context()); cause != nil {
					t.Errorf("TTL %v: lost: %v", ttl, cause)
				}
				if asked := f.asked(); slices.Contains(asked[2:], asked[1]) {
					t.Errorf("TTL %v: the client has returned to the first member: %q", ttl, asked)
				}
			})
		}
	}
}

// If the context ends just when the lock is acquired, the lock must not remain taken.
func TestLockCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		cl, f := newFake(t, then(frozen, responds(201, `{"lease":"5","mod_revision":7}`), responds(204, "")))
		if lock, err := cl.Lock(ctx, "l", nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Lock returned %v and error %v, want %v", lock, err, context.DeadlineExceeded)
		}
		asked := f.asked()
		if len(asked) != 3 || asked[2] != "a DELETE /v1/leases/5" {
			t.Fatalf("Lock sent the requests %q, want 3, of which the last revokes lease 5", asked)
		}
		if f.mu.keys[0] != f.mu.keys[1] {
			t.Errorf("the two attempts have the idempotency keys %q, want the same key", f.mu.keys[:2])
		}
	})
}

// A release needs no stored result, and still succeeds if its first response is lost.
func TestReleaseWithoutIdempotencyKey(t *testing.T) {
	gone := failsWith(api.CodeLeaseNotFound, api.OutcomeNotApplied)
	for _, x := range []struct {
		script member
		want   error
	}{
		{gone, api.CodeLeaseNotFound},
		{then(frozen, gone), nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			cl, _ := newFake(t, func(req *http.Request) (*http.Response, error) {
				if req.Header.Get("Idempotency-Key") != "" {
					t.Error("the request has an Idempotency-Key")
				}
				return x.script(req)
			})
			if err := cl.revokeLease(t.Context(), 5); !errors.Is(err, x.want) {
				t.Errorf("got %v, want %v", err, x.want)
			}
		})
	}
}

// A renewal keeps trying often enough to use the last second before its deadline.
func TestLeaseSurvivesOutageOfHalfItsTTL(t *testing.T) {
	for range 20 { // the pauses are random
		synctest.Test(t, func(t *testing.T) {
			const outageEnds = defaultTTL/3 + defaultTTL/2 + 300*time.Millisecond
			c, _ := newFake(t, then(responds(201, `{"id":"1"}`), downFor(outageEnds, responds(200, "{}"))))
			lease, err := c.Lease(t.Context(), defaultTTL)
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(defaultTTL)
			if err := context.Cause(lease.Context()); err != nil {
				t.Errorf("the lease ended with %v, want it to survive", err)
			}
		})
	}
}

// A blocked callback delays neither the end of a lock's context nor the lock's release.
func TestLockEndsWhileOnRetryIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newFake(t, then(responds(201, `{"lease":"5"}`), downFor(defaultTTL*9/10, responds(204, ""))))
		c.options.OnRetry = func(error) { <-t.Context().Done() }
		lock, err := c.Lock(t.Context(), "l", nil)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(defaultTTL * 9 / 10)
		synctest.Wait()
		if cause := context.Cause(lock.Context()); !errors.Is(cause, context.DeadlineExceeded) {
			t.Fatalf("after nine tenths of the TTL, the context's cause is %v, want a timeout", cause)
		}
		if err := lock.Release(); err != nil {
			t.Errorf("Release returned %v, want success", err)
		}
	})
}
