package join

import (
	"os"
	"path/filepath"
	"testing"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
)

// With MembersFromDisk, a member that has no member table finds its cluster without the settings for the first start.
func TestRecordedPeers(t *testing.T) {
	c := newFakeCluster(t, 3)
	c.cfg.MembersFromDisk = true
	c.cfg.TLSByScheme = true
	c.cfg.Cluster = []membership.ClusterEntry{{ID: 1, URL: "http://" + freePort(t)}} // as after config.Parse
	_, err := c.start()
	must(t, err)

	// The member loses its only snapshot, and is moved while it is down.
	must(t, os.RemoveAll(filepath.Join(c.cfg.DataDir, "snap")))
	moved := "https://" + freePort(t)
	c.apply(membership.OpUpdate, membership.Member{ID: 1, PeerURLs: []string{moved}})

	for _, state := range []string{"retired", "joined, but has no snapshot"} {
		loaded, err := c.start()
		if err != nil || loaded.Meta.MemberID != 4 {
			t.Fatalf("a member that has %s: %+v, %v", state, loaded, err)
		}
		if peers := storage.ReadPeers(c.cfg.DataDir); len(peers) != 3 || peers[2].URL != moved {
			t.Errorf("a member that has %s recorded %v", state, peers)
		}
	}
}
