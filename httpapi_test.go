package main

import (
	"fmt"
	"strings"
	"testing"
)

// A write that one member has acknowledged is immediately visible on the others. Any member accepts membership changes.
func TestFourRequests(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.level()
		for i, step := range []struct {
			method, path, body string
			status             int
			contains           string
		}{
			{"GET", "/key", "", 404, "key_not_found"},
			{"PUT", "/key", "hello", 204, ""},
			{"GET", "/key", "", 200, "hello"},
			{"PUT", "/key", strings.Repeat("x", 65), 413, "too_large"},
			{"GET", "/" + strings.Repeat("k", 65), "", 414, "key_too_long"},
			{"POST", "/4", "localhost", 400, "peer URL"},
			{"POST", "/4", "http://127.0.0.1:1", 204, ""},
			{"GET", "/key", "", 200, "hello"},
			{"DELETE", "/key", "", 400, "not a member ID"},
			{"POST", "/5", "http://127.0.0.1:1", 409, "member_exists"},
			{"DELETE", "/4", "", 204, ""},
			{"POST", "/4", "http://127.0.0.1:2", 409, "member_exists"}, // the ID of a removed member is never reused
			{"POST", "/5", "http://127.0.0.1:1", 204, ""},              // but its URL is
		} {
			c.nodes[uint64(1+i%3)].wantResponse(t, step.method, step.path, step.body, step.status, step.contains)
		}
	})
}

// wantResponse sends a request to the member's HTTP API, and checks the status and a part of the body.
func (n *testNode) wantResponse(t *testing.T, method, path, body string, wantStatus int, wantText string) {
	t.Helper()
	status, response := n.httpAPI()(method, path, body)
	if status != wantStatus || !strings.Contains(response, wantText) {
		t.Errorf("%s %s returned %d %s, want %d and a body with %q", method, path, status, response, wantStatus, wantText)
	}
}

func TestOptionsOfPutAndGet(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		f := c.follower()
		f.wantResponse(t, "PUT", "/key", "old", 204, "")
		old := f.store.state.Revision.At()
		f.wantResponse(t, "PUT", "/key", "new", 204, "")
		f.wantResponse(t, "GET", fmt.Sprint("/key?revision=", old), "", 200, "old")
		f.wantResponse(t, "GET", fmt.Sprint("/key?min_revision=", old+1), "", 200, "new")
		f.wantResponse(t, "GET", fmt.Sprint("/key?timeout=100ms&min_revision=", old+1000), "", 504, "could not be read in time")
		f.wantResponse(t, "PUT", "/key?lease=99", "leased", 404, "lease_not_found")

		c.isolate(f.id, true)
		c.wait("the follower to lose its leader", func() bool { return f.store.Leader() == 0 })
		f.wantResponse(t, "GET", "/key", "", 503, "")
		f.wantResponse(t, "GET", "/key?consistency=stale", "", 200, "new")
		f.wantResponse(t, "PUT", "/key", "lost", 503, "")
		c.isolate(f.id, false)
	})
}

// Only force=true removes a member that the quorum needs.
func TestForcedRemoval(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		l := c.leader()
		down := c.follower().id
		must(t, c.stop(down))
		running := c.follower().id
		c.wait("the leader to detect that a member is down", func() (silent bool) {
			l.onLoop(func() { silent = !l.node.rules.Peer(down).Alive })
			return silent
		})

		l.wantResponse(t, "DELETE", fmt.Sprint("/", running), "", 409, "quorum_at_risk")
		l.wantResponse(t, "DELETE", fmt.Sprint("/", running, "?force=true"), "", 204, "")
		if !l.node.Table().IsRemoved(running) {
			t.Errorf("member %d is still in the table, want it to be removed", running)
		}
	})
}
