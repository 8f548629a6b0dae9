package httpapi

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/data/kv"
)

func newClosedStore(t *testing.T) *tokenStore {
	s := newTokenStore(t, true)
	s.State = kv.NewClosedState()
	s.access.MayBeClosed = s.AwaitsRestore
	s.access.Started = time.Now()
	return s
}

// expiredLocks returns a backup with an expired key for each TTL.
func expiredLocks(ttls ...string) string {
	var b strings.Builder
	for _, ttl := range ttls {
		fmt.Fprintf(&b, `{"key":%q,"value":"","ttl":%[1]q,"lease":"1","expires":"1999-01-01T00:00:00Z"}`+"\n", ttl)
	}
	return b.String() + fmt.Sprintf(`{"end":true,"items":%d,"revision":9}`, len(ttls))
}

// Neither the TTLs in the backup nor a timeout change the wait.
func TestRestoreWaitsForLocks(t *testing.T) {
	for _, row := range []struct {
		ttls           []string
		query          string
		running, opens time.Duration // since the member's start
	}{
		{nil, "", 0, time.Minute},
		{[]string{"45s", "5s", "1h"}, "", 5 * time.Second, time.Minute},
		{[]string{"1m"}, "&atomic", 0, time.Minute},
		{nil, "&timeout=1s", 0, time.Minute},
		{nil, "&atomic&timeout=1s", 59 * time.Second, time.Minute},
		{[]string{"1h"}, "&timeout=1s", 2 * time.Minute, 2 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			started := time.Now()
			s := newClosedStore(t)
			time.Sleep(row.running)
			s.as(t, "root", 200, "POST /v1/kv?restore"+row.query, expiredLocks(row.ttls...))
			if got := time.Since(started); got != row.opens || s.AwaitsRestore() || s.State.Len() != 0 {
				t.Errorf("%+v: after %v, closed is %t, with %d keys", row, got, s.AwaitsRestore(), s.State.Len())
			}
		})
	}
}

// However fast a restore is, the cluster does not open with a revision that a later restore would fall behind.
func TestRestoreDoesNotPassTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))) // a bubble starts in 2000
		backup := strings.Repeat(`{"key":"k","value":""}`+"\n", 3000) + `{"end":true,"items":3000,"revision":9}`
		for range 3 {
			s := newClosedStore(t)
			time.Sleep(time.Minute)
			s.as(t, "root", 200, "POST /v1/kv?restore", backup)
			if got, most := s.State.Revision(), kv.SkipTo(1, time.Now()); got > most {
				t.Fatalf("the revision is %d ahead of the clock", got-most)
			}
			backup = s.as(t, "root", 200, "GET /v1/kv", "")
		}
	})
}

func TestListsWaitForWriters(t *testing.T) {
	for call, want := range map[string]time.Duration{
		"GET /v1/kv?prefix=web/":  3 * time.Second,
		"GET /v1/kv?limit=1":      0,
		"GET /v1/kv/k":            0,
		"POST /v1/kv":             0,
		"DELETE /v1/kv?prefix=no": 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newTokenStore(t, true)
			s.do(put("k", "v"))
			began := time.Now()
			s.access.LastClosed = func() *time.Time { return new(began.Add(-time.Second)) }
			method, target, _ := strings.Cut(call, " ")
			if a := ask(t, s, method, target, "", "Authorization: Bearer ptn_root_s"); a.Status != 200 {
				t.Errorf("%s returned %d: %s", call, a.Status, a.Body)
			}
			if got := time.Since(began); got != want {
				t.Errorf("%s took %v, want %v", call, got, want)
			}
		})
	}
}

// No write waits after a restore, however much it looks like a lock. Unknown preferences are ignored.
func TestWritesDoNotWaitAfterARestore(t *testing.T) {
	const ifAbsent = "If-None-Match: *"
	for _, row := range []struct {
		call, body string
		headers    []string
	}{
		{"PUT /v1/kv/lock?ttl=1m", "", []string{ifAbsent}},
		{"PUT /v1/kv/lock?lease=7", "", []string{ifAbsent}},
		{"PUT /v1/kv/service?ttl=45s", "", []string{ifAbsent, "Prefer: return=representation, registration"}},
		{"POST /v1/txn", `{"if":[{"key":"job","exists":false}],"then":[{"put":{"key":"job","value":"","lease":"7"}}]}`, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newTokenStore(t, true)
			opened := time.Now()
			s.access.Started = opened
			s.access.LastClosed = func() *time.Time { return &opened }
			s.do(kv.Command{Op: kv.OpGrant, Lease: 7, TTL: 30 * time.Second})
			method, target, _ := strings.Cut(row.call, " ")
			a := ask(t, s, method, target, row.body, append(row.headers, "Authorization: Bearer ptn_root_s")...)
			if took := time.Since(opened); a.Status >= 300 || took != 0 {
				t.Errorf("%+v: returned %d after %v, want success at once: %s", row, a.Status, took, a.Body)
			}
		})
	}
}
