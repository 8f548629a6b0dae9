package client

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"pontoon/api"
)

// A write must be retried until a member responds, always with the same Idempotency-Key. If it
// fails, the outcome in the error must be correct.
func TestWriteIsRetried(t *testing.T) {
	noLeader := failsWith(api.CodeNoLeader, api.OutcomeNotApplied)
	timeout := failsWith(api.CodeCommitTimeout, api.OutcomeUnknown)
	condition := failsWith(api.CodePreconditionFailed, api.OutcomeNotApplied)
	diskLow := failsWith(api.CodeDiskLow, api.OutcomeNotApplied)
	internal := failsWith(api.CodeInternal, api.OutcomeNotApplied)
	badRequest := failsWith(api.CodeBadRequest, api.OutcomeNotApplied)
	for _, c := range []struct {
		name    string
		members []member
		asked   string // members that get the first requests
		outcome api.Outcome
		is      error
	}{
		{"the first member is down", []member{down, responds(204, "")}, "ab", "", nil},
		{"the first member does not respond", []member{frozen, responds(204, "")}, "ab", "", nil},
		{"a leader is elected", []member{then(noLeader, timeout, responds(204, "")), noLeader}, "ababa", "", nil},
		{"all members are down", []member{down, down}, "abab", api.OutcomeNotApplied, context.DeadlineExceeded},
		{"no member responds", []member{frozen, frozen}, "aba", api.OutcomeUnknown, context.DeadlineExceeded},
		{"unknown outcome, then no leader", []member{timeout, noLeader}, "ab", api.OutcomeUnknown, context.DeadlineExceeded},
		{"no leader, and one member is down", []member{noLeader, down}, "abab", api.OutcomeNotApplied, api.CodeNoLeader},
		{"slow error without a leader", []member{slow(noLeader), down}, "abab", api.OutcomeNotApplied, api.CodeNoLeader},
		{"the disks of a majority are full", []member{diskLow, responds(204, "")}, "a", api.OutcomeNotApplied, api.CodeDiskLow},
		{"one member has an internal error", []member{internal, responds(204, "")}, "ab", "", nil},
		{"all members have an internal error", []member{internal, internal}, "ab", api.OutcomeNotApplied, api.CodeInternal},
		{"condition not met", []member{condition, down}, "a", api.OutcomeNotApplied, api.CodePreconditionFailed},
		{"condition not met, returned to the second attempt", []member{timeout, condition}, "ab", api.OutcomeNotApplied,
			api.CodePreconditionFailed},
		{"second attempt rejected before it reached the state", []member{timeout, badRequest}, "ab", api.OutcomeUnknown,
			api.CodeBadRequest},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl, f := newFake(t, c.members...)
				began := time.Now()
				_, err := cl.Put(t.Context(), "k", []byte("v"), nil)
				if took := time.Since(began); took > 10*time.Second {
					t.Errorf("Put took %v, want at most 10s", took)
				}
				e, _ := errors.AsType[*Error](err)
				if e == nil {
					e = &Error{}
				}
				if !errors.Is(err, c.is) {
					t.Errorf("Put returned the error %v, want %v", err, c.is)
				}
				if e.Outcome != c.outcome {
					t.Errorf("the outcome is %q, want %q", e.Outcome, c.outcome)
				}
				asked := ""
				for _, a := range f.asked() {
					asked += a[:1]
				}
				if err == nil && asked != c.asked {
					t.Errorf("the requests went to the members %q, want %q", asked, c.asked)
				} else if !strings.HasPrefix(asked, c.asked) {
					t.Errorf("the requests went to the members %q, want %q first", asked, c.asked)
				}
				if keys := slices.Compact(f.mu.keys); len(keys) != 1 || keys[0] == "" {
					t.Errorf("the requests have the idempotency keys %q, want the same nonempty key", keys)
				}
			})
		})
	}
}

// A large write is sent once to a member that is slow, but still gets past members that are frozen or stuck.
func TestLargeWrites(t *testing.T) {
	done := confirms(responds(204, ""))
	stuck := confirms(after(4900*time.Millisecond, failsWith(api.CodeCommitTimeout, api.OutcomeUnknown)))
	for _, c := range []struct {
		name     string
		members  []member
		timeout  time.Duration
		attempts int
		within   time.Duration
	}{
		{"slow", []member{confirms(after(4500*time.Millisecond, done))}, 10 * time.Second, 1, 5 * time.Second},
		{"frozen", []member{frozen, done}, 10 * time.Second, 2, 3400 * time.Millisecond},
		{"two are frozen", []member{frozen, frozen, done}, 10 * time.Second, 3, 6 * time.Second},
		{"frozen behind one address", []member{then(frozen, frozen, frozen, done)}, 10 * time.Second, 4, 8 * time.Second},
		{"freezes during the write", []member{confirms(frozen), done}, 10 * time.Second, 2, 5 * time.Second},
		{"freezes, with a short timeout", []member{confirms(frozen), done}, 3 * time.Second, 2, 2 * time.Second},
		{"freezes, with a long timeout", []member{confirms(frozen), done}, time.Hour, 2, 5 * time.Second},
		{"frozen behind a proxy", []member{confirms(then(frozen, frozen, frozen, done))}, 10 * time.Second, 4, 9 * time.Second},
		{"cannot commit", []member{stuck, done}, 10 * time.Second, 2, 5 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			cl, f := newFake(t, c.members...)
			cl.options.Timeout = c.timeout
			began := time.Now()
			_, err := cl.Put(t.Context(), "k", make([]byte, largeWriteBytes), nil)
			if took := time.Since(began); err != nil || len(f.asked()) != c.attempts || took > c.within {
				t.Errorf("%s: Put returned %v after %v and %d attempts, want success within %v and %d attempts",
					c.name, err, took, len(f.asked()), c.within, c.attempts)
			}
		})
	}
}

// A confirmation extends an attempt only until the deadline of the call.
func TestConfirmedWriteEndsAtTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 10 * time.Second
		c, _ := newFake(t, frozen, frozen, confirms(frozen)) // the first two use more than half of the time
		c.options.Timeout = timeout
		began := time.Now()
		_, err := c.Put(t.Context(), "k", make([]byte, largeWriteBytes), nil)
		if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took != timeout {
			t.Errorf("Put returned after %v with the error %v, want a timeout after %v", took, err, timeout)
		}
	})
}

// Neither a failed call nor a long outage makes later attempts longer.
func TestFailuresDoNotDelayFailover(t *testing.T) {
	for _, size := range []int{1, largeWriteBytes} {
		synctest.Test(t, func(t *testing.T) {
			value := make([]byte, size)
			c, f := newFake(t, confirms(frozen))
			if _, err := c.Put(t.Context(), "k", value, nil); err == nil {
				t.Fatal("Put succeeded at a frozen member")
			}
			f.members["a"] = then(frozen, responds(204, ""))
			began := time.Now()
			_, err := c.Put(t.Context(), "k", value, nil)
			if took := time.Since(began); err != nil || took > 3500*time.Millisecond {
				t.Errorf("after a failed call, a put of %d bytes returned %v after %v, want success within 3.5s", size, err, took)
			}

			const outage = 37 * time.Second
			began = time.Now()
			f.members["a"] = func(req *http.Request) (*http.Response, error) {
				if time.Since(began) < outage {
					return confirms(frozen)(req)
				}
				return responds(204, "")(req)
			}
			c.options.Timeout = time.Hour
			_, err = c.Put(t.Context(), "k", value, nil)
			late, limit := time.Since(began)-outage, maxAttemptTimeout+maxRetryDelay
			if err != nil || late > limit {
				t.Errorf("a put of %d bytes returned %v, %v after the outage; want success within %v", size, err, late, limit)
			}
		})
	}
}

// OnRetry must be called only for calls that take longer than a second, regardless of the age of
// the client.
func TestOnRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newFake(t, then(down, down, responds(204, ""), down))
		time.Sleep(time.Hour)
		start, calls := time.Now(), 0
		c.options.OnRetry = func(err error) {
			calls++
			if err == nil || time.Since(start) <= time.Second {
				t.Errorf("OnRetry was called with %v after %v, want an error after more than 1s",
					err, time.Since(start))
			}
		}
		if _, err := c.Put(t.Context(), "k", nil, nil); err != nil || calls > 0 {
			t.Errorf("after a short outage, Put returned %v with %d calls to OnRetry, want success and no calls",
				err, calls)
		}
		start = time.Now()
		if _, err := c.Put(t.Context(), "k", nil, nil); err == nil || calls == 0 {
			t.Errorf("in a long outage, Put returned %v with %d calls to OnRetry, want an error and some calls",
				err, calls)
		}
	})
}

// A request that is not idempotent may be retried only if it certainly had no effect.
func TestMembershipChangeIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newFake(t, down, failsWith(api.CodeNoLeader, api.OutcomeNotApplied), frozen)
		err := c.Do(t.Context(), "POST", "/v1/members", api.MemberAdd{PeerURL: "http://d:1"}, nil)
		if e, _ := errors.AsType[*Error](err); e == nil || e.Outcome != api.OutcomeUnknown {
			t.Errorf("adding a member returned %v, want an error with an unknown outcome", err)
		}
		if asked := f.asked(); len(asked) != 3 {
			t.Errorf("the client sent the requests %q, want 3", asked)
		}
		f.members["a"] = responds(204, "")
		if err := c.Do(t.Context(), "POST", "/v1/leader", nil, nil); err != nil {
			t.Errorf("the next request did not avoid the member that is not responding: %v", err)
		}
	})
}

// A stream may be sent to another member only if none of it was read.
func TestRestoreIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newFake(t, then(responds(200, "{}"), down), failsWith(api.CodeOverloaded, api.OutcomeNotApplied),
			responds(200, "{}"))
		_, err := c.Restore(t.Context(), strings.NewReader("{}"), nil)
		if !errors.Is(err, api.CodeOverloaded) || len(f.asked()) != 3 {
			t.Errorf("%v; requests %q", err, f.asked())
		}
	})
}

// A backup cannot be sent twice, so it must not be sent to a member that is unavailable.
func TestRestoreFindsAvailableMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newFake(t, failsWith(api.CodeNoLeader, api.OutcomeNotApplied), frozen, responds(200, "{}"))
		if _, err := c.Restore(t.Context(), strings.NewReader("{}"), nil); err != nil {
			t.Errorf("%v; requests %q", err, f.asked())
		}
	})
}

// A large undo may take longer than Options.Timeout, but a member that does not respond is still skipped quickly.
func TestUndoWaitsForAvailableMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newFake(t, frozen, then(responds(200, "{}"), after(time.Minute, responds(200, "{}"))))
		start := time.Now()
		err := c.Do(t.Context(), "GET", "/v1/undo?prefix=a", nil, nil)
		if err != nil || len(f.asked()) != 3 || time.Since(start) > time.Minute+maxAttemptTimeout {
			t.Errorf("%v after %v; requests %q", err, time.Since(start), f.asked())
		}
	})
}

// A truncated backup must be an error, even if a proxy ends the response without one.
func TestTruncatedBackup(t *testing.T) {
	const item = `{"key":"a","value":"b"}` + "\n"
	for _, c := range []struct {
		body string
		good bool
	}{
		{item + `{"end":true,"items":1,"revision":7}` + "\n", true},
		{item, false},
		{"", false},
		{strings.Repeat(item, 100) + `{"end":true,"items":100,"revision":7}` + "\n", true},
	} {
		cl, _ := newFake(t, responds(200, c.body))
		var out strings.Builder
		end, err := cl.Backup(t.Context(), &out, nil)
		if (err == nil) != c.good {
			t.Errorf("a backup of %d bytes returned the error %v, want success: %t", len(c.body), err, c.good)
		} else if c.good && end.Revision != 7 {
			t.Errorf("a backup of %d bytes has revision %d, want 7", len(c.body), end.Revision)
		}
		if out.String() != c.body {
			t.Errorf("Backup wrote %q, want %q", out.String(), c.body)
		}
	}
}

// If the connection breaks during a backup, no second backup is appended to it, and the error gives the reason.
func TestInterruptedBackup(t *testing.T) {
	aborted := `{"status":507,"code":"memory_low","detail":"` + strings.Repeat("long ", 80) + `"}` + "\n"
	for body, want := range map[string]string{
		`{"key":"a","value_b64":"AA`:               io.ErrUnexpectedEOF.Error(),
		`{"key":"a","value":"b"}` + "\n" + aborted: "long long",
	} {
		breaks := func(req *http.Request) (*http.Response, error) {
			resp, err := responds(200, body)(req)
			resp.Body = io.NopCloser(io.MultiReader(resp.Body, iotest.ErrReader(io.ErrUnexpectedEOF)))
			return resp, err
		}
		cl, _ := newFake(t, breaks, responds(200, `{"end":true,"items":0,"revision":7}`+"\n"))
		var out strings.Builder
		_, err := cl.Backup(t.Context(), &out, nil)
		if err == nil || !strings.Contains(err.Error(), want) || out.String() != body {
			t.Errorf("wrote %q, and returned %v; want %s", out.String(), err, want)
		}
	}
}

// A full cluster accepts deletes only without an Idempotency-Key. They still must not take effect twice.
func TestDeleteInFullCluster(t *testing.T) {
	full := failsWith(api.CodeDiskLow, api.OutcomeNotApplied)
	unknown := failsWith(api.CodeCommitTimeout, api.OutcomeUnknown)
	done := responds(200, "{}")
	for name, tt := range map[string]struct {
		member member
		want   error
	}{
		"accepted":          {then(full, done), nil},
		"unknown before":    {then(unknown, full, done), api.CodeDiskLow},
		"unknown afterward": {then(full, unknown, done), api.CodeCommitTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, f := newFake(t, tt.member)
			_, err := c.Txn(t.Context(), Txn{Then: []Op{{Delete: &Range{Key: "k"}}}})
			if !errors.Is(err, tt.want) {
				t.Errorf("%s: Txn returned the error %v, want %v", name, err, tt.want)
			} else if err == nil && f.mu.keys[1] != "" {
				t.Errorf("%s: the second attempt has the idempotency key %q, want none", name, f.mu.keys[1])
			}
		})
	}
}

// The last attempt may have only a moment left. Its timeout must not hide why the earlier attempts failed.
func TestTimeoutKeepsCertificateError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		untrusted := func(*http.Request) (*http.Response, error) {
			return nil, &tls.CertificateVerificationError{Err: errors.New("unknown authority")}
		}
		c, _ := newFake(t, then(untrusted, frozen))
		if _, err := c.Get(t.Context(), "k", nil); err == nil || !strings.Contains(err.Error(), "unknown authority") {
			t.Errorf("Get returned %v, want the certificate error", err)
		}
	})
}
