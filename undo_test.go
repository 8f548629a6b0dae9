//go:build long

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

// largeValue returns a different value for each key. 200 of them exceed both a transaction and the recent history.
func largeValue(key string) string { return fmt.Sprintf("%*s", 64<<10, key) }

// A delete that is larger than the recent history can be undone after all members have restarted from a snapshot, and
// another one has become the leader.
func TestUndoAfterRestart(t *testing.T) {
	withCluster(t, 3, small, func(t *testing.T, c *testCluster) {
		const keys = 200
		first := c.leader()
		for i := range keys {
			key := fmt.Sprintf("app/%03d", i)
			first.mustPut(key, largeValue(key))
		}
		mistake := kv.Command{Op: kv.OpDeleteRange, Span: kv.Prefix("app/"), Wall: time.Now().UnixMilli()}
		deleted, err := first.store.Propose(c.ctx(), &mistake)
		must(t, err)
		index := first.store.state.Applied.At()
		_, err = first.store.Propose(c.ctx(), &kv.Command{Op: kv.OpCompact, Revision: deleted.Revision})
		must(t, err)

		c.wait("snapshots after the delete", func() bool {
			first.fill("other/", 20)
			return snapshotsInclude(c, index)
		})
		for id := uint64(1); id <= 3; id++ {
			must(t, c.stop(id))
			if loaded := loadDisk(t, id, c.config(id).DataDir); loaded.Snap.Index < index {
				t.Fatalf("member %d would replay the delete from its log", id)
			}
		}
		for id := uint64(1); id <= 3; id++ {
			if id != first.id {
				c.start(id)
			}
		}
		c.leader()
		c.start(first.id)
		c.level()

		// One member makes the plan, and another one applies it.
		var plan api.Plan
		status, body := c.leader().httpAPI()("GET", "/v1/undo?prefix=app/", "")
		must(t, json.Unmarshal([]byte(body), &plan))
		if status != http.StatusOK || plan.Create.Count != keys || !plan.NotAtomic || plan.Revision != deleted.Revision-1 {
			t.Fatalf("plan: %d %.500s", status, body)
		}
		target := fmt.Sprintf("/v1/undo?change=%s&base=%d", plan.Change.Change(), plan.Base)
		if status, body := c.follower().httpAPI()("POST", target, ""); status != http.StatusOK {
			t.Fatalf("undo: %d %s", status, body)
		}
		for i := range keys {
			key := fmt.Sprintf("app/%03d", i)
			c.nodes[first.id].mustGet(key, largeValue(key))
		}
		c.check()
	})
}

// snapshotsInclude reports whether the snapshots of all members include a log entry.
func snapshotsInclude(c *testCluster, index uint64) bool {
	for _, n := range c.nodes {
		if files, err := n.disk.Snapshots(); err != nil || files[0] < index { // a start uses the oldest one
			return false
		}
	}
	return true
}
