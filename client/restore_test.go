package client

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
)

// closedBetween returns a member that awaits a restore between two times from now, and otherwise responds as m.
func closedBetween(from, to time.Duration, m member) member {
	began := time.Now()
	return func(req *http.Request) (*http.Response, error) {
		if now := time.Since(began); now >= from && now < to {
			return failsWith(api.CodeAwaitingRestore, api.OutcomeNotApplied)(req)
		}
		return m(req)
	}
}

// A lock ends long before a restored cluster opens, whatever its TTL, and even if some members do not respond.
func TestLockEndsWhenClusterAwaitsRestore(t *testing.T) {
	for _, ttl := range []time.Duration{10 * time.Second, 150 * time.Second, 24 * time.Hour} {
		for _, lost := range []time.Duration{time.Second, 41 * time.Second} {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				answer := responds(200, `{"lease":"5","mod_revision":7}`)
				cl, _ := newFake(t, then(answer, frozen), frozen, closedBetween(lost, lost+restoreWait, answer))
				if ttl == defaultTTL { // it leaves no time for two such members
					cl, _ = newFake(t, closedBetween(lost, lost+restoreWait, answer))
				}
				ctx, cancel := context.WithTimeout(t.Context(), lost+restoreWait/2+time.Second)
				defer cancel()
				lock, err := cl.Lock(ctx, "l", &LockOptions{TTL: ttl})
				if err != nil {
					t.Fatal(err)
				}
				<-lock.stopped
				if cause := context.Cause(lock.Context()); !errors.Is(cause, api.CodeAwaitingRestore) {
					t.Errorf("TTL %v, lost after %v: the lock ended after %v with %v", ttl, lost, time.Since(began), cause)
				}
			})
		}
	}
}

// A registration writes its key again as soon as the cluster opens, while lists are still waiting.
func TestRegistrationOutlastsRestore(t *testing.T) {
	for _, ttl := range []time.Duration{10 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			const opens = time.Second + restoreWait
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), 2*opens)
			defer cancel()
			var written time.Duration
			cl, _ := newFake(t, closedBetween(time.Second, opens, func(req *http.Request) (*http.Response, error) {
				if req.Method == http.MethodGet {
					return failsWith(api.CodeKeyNotFound, api.OutcomeNotApplied)(req)
				}
				if req.URL.Path == "/v1/kv/web" {
					written = time.Since(began)
				}
				return responds(200, `{"lease":"5","mod_revision":7}`)(req)
			}))
			if err := cl.Register(ctx, "web", nil, ttl); err != nil || written < opens || written > opens+2*time.Second {
				t.Errorf("TTL %v: last written after %v with error %v, want soon after %v", ttl, written, err, opens)
			}
		})
	}
}

func TestEveryRestoreAllowsForTheWait(t *testing.T) {
	for name, restore := range map[string]func(context.Context, *Client, io.Reader) error{
		"Restore": func(ctx context.Context, c *Client, backup io.Reader) error {
			_, err := c.Restore(ctx, backup, nil)
			return err
		},
		"Do": func(ctx context.Context, c *Client, backup io.Reader) error {
			return c.Do(ctx, http.MethodPost, "/v1/kv?tokens=false&restore", backup, nil)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			cl, _ := newFake(t, after(restoreWait+time.Second, responds(200, "{}")))
			if err := restore(t.Context(), cl, strings.NewReader("backup")); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}
