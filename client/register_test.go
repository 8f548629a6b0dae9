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

// Register returns only after a permanent error, and does not overwrite another client's value.
func TestRegister(t *testing.T) {
	fails := func(code api.Code) member { return failsWith(code, api.OutcomeNotApplied) }
	put := responds(201, `{"lease":"5","mod_revision":7}`)
	same := responds(200, `{"key":"s","value":"up","mod_revision":8}`)
	edited := responds(200, `{"key":"s","value":"other","mod_revision":8}`)
	gone := fails(api.CodeLeaseNotFound)
	absent := fails(api.CodeKeyNotFound)
	for _, row := range []struct {
		name       string
		outage     member        // This member responds for one minute.
		from       time.Duration // The outage starts at this time.
		script     []member      // These members respond at other times. All further requests succeed.
		conditions []string      // The script receives writes with these conditions.
		want       error
	}{
		{"down at the start", down, 0, []member{put}, []string{""}, nil},
		{"full", fails(api.CodeDiskLow), 0, []member{put}, []string{""}, nil},
		{"internal error", fails(api.CodeInternal), 0, []member{put}, []string{""}, nil},
		{"long outage", frozen, time.Second, []member{put, same, put}, []string{"", `"8"`}, nil},
		{"edited in an outage", down, time.Second, []member{put, edited}, []string{""}, ErrOverwritten},
		{"edited", nil, 0, []member{put, gone, edited}, []string{""}, ErrOverwritten},
		{"deleted", nil, 0, []member{put, gone, absent, put}, []string{"", "*"}, nil},
		{"restored", nil, 0, []member{put, gone, same, put}, []string{"", `"8"`}, nil},
		{"rights reduced", nil, 0, []member{put, gone, fails(api.CodeForbidden)}, []string{""}, api.CodeForbidden},
		{"etcd port", nil, 0, []member{put, fails(api.CodePathNotFound)}, []string{""}, api.CodePathNotFound},
		{"invalid token", nil, 0, []member{fails(api.CodeUnauthenticated)}, []string{""}, api.CodeUnauthenticated},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				script := then(append(row.script, responds(200, "{}"))...)
				var conditions []string
				cl, _ := newFake(t, func(req *http.Request) (*http.Response, error) {
					elapsed := time.Since(began) - row.from
					if row.outage != nil && elapsed >= 0 && elapsed < time.Minute {
						return row.outage(req)
					}
					if req.Method == http.MethodPut && req.URL.Path == "/v1/kv/s" {
						conditions = append(conditions, req.Header.Get("If-None-Match")+req.Header.Get("If-Match"))
					}
					return script(req)
				})
				warned := false
				cl.options.OnRetry = func(error) { warned = true }
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(2*time.Minute, cancel)

				if err := cl.Register(ctx, "s", []byte("up"), 0); !errors.Is(err, row.want) {
					t.Errorf("got %v, want %v", err, row.want)
				}
				if !slices.Equal(conditions, row.conditions) {
					t.Errorf("the conditions were %q, want %q", conditions, row.conditions)
				}
				if warned != (row.outage != nil) {
					t.Errorf("OnRetry was called: %v", warned)
				}
			})
		})
	}
}

// An outage delays the end of a registration only briefly.
func TestRegisterEndsDuringOutage(t *testing.T) {
	put := responds(201, `{"lease":"5","mod_revision":7}`)
	for _, m := range []member{down, frozen, then(put, down), then(put, frozen)} {
		synctest.Test(t, func(t *testing.T) {
			cl, _ := newFake(t, m)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			began := time.Now()
			err := cl.Register(ctx, "s", nil, 0)
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("Register returned %v after %v", err, took)
			}
		})
	}
}
