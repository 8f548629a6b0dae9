package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
)

// inCluster responds as m, and names a cluster.
func inCluster(id string, m member) member {
	return func(req *http.Request) (*http.Response, error) {
		resp, err := m(req)
		if err == nil {
			resp.Header.Set(api.ClusterHeader, id)
		}
		return resp, err
	}
}

// A watch reports a gap if another cluster responds, but not if a member names no cluster.
func TestWatchInOtherCluster(t *testing.T) {
	first := streamsAndEnds(change(8, "a"))
	next := streamsAndEnds(change(9, "b"))
	all := inCluster("B", streamsAndEnds(`{"revision":3,"initial":true,"events":[{"type":"put","entry":{"key":"c","mod_revision":2}}]}`))
	tooEarly := failsWith(api.CodeFutureRevision, "")
	const gap = "0 revision_compacted"
	for name, tt := range map[string]struct {
		options   WatchOptions
		responses []member
		want      []string
	}{
		"higher revision": {WatchOptions{}, []member{inCluster("A", first), inCluster("B", next)}, []string{"8 a", gap}},
		"lower revision":  {WatchOptions{}, []member{inCluster("A", first), inCluster("B", tooEarly)}, []string{"8 a", gap}},
		"after a list":    {WatchOptions{From: 9, ClusterID: "A"}, []member{inCluster("B", next)}, []string{gap}},
		"gaps allowed": {
			WatchOptions{AllowGaps: true},
			[]member{inCluster("A", first), inCluster("B", next), all},
			[]string{"8 a", "3 c", "3 forbidden"},
		},
		"alternating clusters": {
			WatchOptions{AllowGaps: true},
			[]member{inCluster("A", first), inCluster("C", next), all},
			[]string{"8 a", "3 c", "3 forbidden"},
		},
		"upgrade":   {WatchOptions{}, []member{first, inCluster("A", next)}, []string{"8 a", "9 b", "9 forbidden"}},
		"downgrade": {WatchOptions{}, []member{inCluster("A", first), next}, []string{"8 a", "9 b", "9 forbidden"}},
		"older member in between": {
			WatchOptions{},
			[]member{inCluster("A", first), streamsAndEnds(), inCluster("B", next)},
			[]string{"8 a", gap},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := newFake(t, then(append(tt.responses, failsWith(api.CodeForbidden, ""))...))
			var got []string
			for change, err := range c.Watch(t.Context(), Range{}, &tt.options) {
				if e, is := errors.AsType[*Error](err); is {
					got = append(got, fmt.Sprint(change.Revision, " ", e.Code))
				}
				for _, e := range change.Events {
					got = append(got, fmt.Sprint(change.Revision, " ", e.Entry.Key))
				}
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("%s: the watch returned %q, want %q", name, got, tt.want)
			}
		})
	}
}

// Neither two pages, nor a list and the changes after it, come from different clusters.
func TestListsStayInOneCluster(t *testing.T) {
	firstPage := inCluster("A", responds(200, `{"revision":8,"next":"a"}`))
	otherList := inCluster("B", responds(200, `{"revision":8}`))
	c, _ := newFake(t, then(firstPage, otherList))
	if _, err := c.List(t.Context(), Range{}, nil); !errors.Is(err, api.CodeRevisionCompacted) {
		t.Errorf("a list from two clusters returned %v, want %s", err, api.CodeRevisionCompacted)
	}

	synctest.Test(t, func(t *testing.T) {
		c, _ := newFake(t, then(
			inCluster("A", responds(200, `{"revision":8}`)),
			inCluster("B", streamsAndEnds(change(9, "x"))),
			after(time.Second, inCluster("B", streamsAndEnds(initialChange(30)))),
			after(time.Second, failsWith(api.CodeForbidden, "")),
		))
		revisions, _ := followAll(t.Context(), c, func() {})
		if want := []int64{8, 30}; !slices.Equal(revisions, want) {
			t.Errorf("Follow returned the revisions %d, want %d", revisions, want)
		}
	})
}

// Follow does not wait for a rebuilt store to reach the revision of a write to the previous one.
func TestFollowForgetsWritesToOtherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newFake(t, func(req *http.Request) (*http.Response, error) {
			switch {
			case req.Context().Err() != nil:
				return frozen(req)
			case req.Method == http.MethodPut:
				return responds(204, "")(req) // at revision 7
			case req.URL.Path == "/v1/kv":
				return inCluster("A", responds(200, `{"revision":6}`))(req)
			}
			return after(time.Second, inCluster("B", streamsAndWaits(initialChange(2))))(req)
		})
		start := time.Now()
		for list, err := range c.Follow(t.Context(), Range{}) {
			if err != nil {
				t.Fatal(err)
			}
			if list.ClusterID == "B" {
				break
			}
			if _, err := c.Put(t.Context(), "k", nil, nil); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(start); took > 5*time.Second {
			t.Errorf("the list of the new cluster came after %v, want at most 5s", took)
		}
		if written := c.written.Load(); written != 0 {
			t.Errorf("the latest write is at revision %d, want none", written)
		}
	})
}

// A lock's waiter tries again if its watch reaches another cluster than the one in which the lock was taken.
func TestLockInOtherCluster(t *testing.T) {
	const own = `{"key":"l/","lease":"5","create_revision":7,"mod_revision":7}`
	const older = `{"key":"l/1","lease":"1","create_revision":3,"mod_revision":3}`
	created := responds(201, own)
	taken := inCluster("A", failsWith(api.CodePreconditionFailed, ""))
	queued := inCluster("A", responds(200, `{"revision":7,"items":[`+own+`,`+older+`]}`))
	quiet := inCluster("B", streamsAndWaits())
	tooEarly := inCluster("B", failsWith(api.CodeFutureRevision, ""))
	empty := inCluster("B", responds(200, `{"revision":9}`))
	released := failsWith(api.CodeLeaseNotFound, "")
	first := inCluster("B", responds(200, `{"revision":7,"items":[`+own+`]}`))
	for name, responses := range map[string][]member{
		"higher revision":          {taken, quiet, created, first},
		"lower revision":           {taken, tooEarly, created, first},
		"held by a client of etcd": {created, queued, quiet, empty, released, created, first},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, f := newFake(t, then(responses...))
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := c.Lock(ctx, "l/", nil); err != nil {
				t.Errorf("%s: Lock returned %v after the requests %q, want the lock", name, err, f.asked())
			}
		})
	}
}
