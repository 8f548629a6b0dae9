package process

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// All pages of a list show the same revision, although they are read from different members while keys change.
func TestProcessPagination(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	var lines strings.Builder
	for i := range 300 {
		fmt.Fprintf(&lines, `{"key":"p/%03d","value":"%d"}`+"\n", i, i)
	}
	s.Procs[1].Want(http.StatusOK, http.MethodPost, "/v1/kv?atomic=true", lines.String())
	var next string
	var revision int64
	total := 0
	for page := 0; ; page++ {
		p := s.Procs[page%3+1]
		target := "/v1/kv?prefix=p/&limit=70"
		if page > 0 {
			target += "&after=" + url.QueryEscape(next)
		}
		a := p.Want(http.StatusOK, http.MethodGet, target, "")
		l := harness.Decode[api.List](t, a.Body)
		if page == 0 {
			revision = l.Revision
		}
		if l.Revision != revision || l.Count != 300 {
			t.Fatalf("page %d: revision %d with %d keys, want %d with 300", page, l.Revision, l.Count, revision)
		}
		for _, e := range l.Items {
			if e.Key != fmt.Sprintf("p/%03d", total) || string(e.Value) != strconv.Itoa(total) {
				t.Fatalf("item %d is %q = %q, want key p/%[1]03d with value %[1]d", total, e.Key, e.Value)
			}
			total++
		}
		if next = l.Next; next == "" {
			break
		}
		// These changes between two pages must not be visible.
		s.Procs[2].Want(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/v1/kv/p/%03d", 299-page), "changed")
		s.Procs[3].Want(http.StatusNoContent, http.MethodDelete, fmt.Sprintf("/v1/kv/p/%03d", 200+page), "")
	}
	if total != 300 {
		t.Errorf("the pages have %d items, want 300", total)
	}
}

// A member rejects a large value before it reads it. The Go client still gets that error, and knows the outcome.
func TestClientGetsEarlyRejection(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	c, err := client.New(client.Options{Endpoints: s.ClientURLs(), Timeout: poll.Timeout})
	harness.Must(t, err)
	value := make([]byte, 8<<20)
	for range 20 {
		_, err := c.Put(t.Context(), "k", value, nil)
		e, _ := errors.AsType[*client.Error](err)
		if e == nil || e.Status != http.StatusRequestEntityTooLarge || e.Outcome != api.OutcomeNotApplied {
			t.Fatalf("a value that is too large returned %#v, want status 413 and the outcome not_applied", e)
		}
	}
}
