package join

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/base/config"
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

// Peers that have moved are identified by their names. Even if the names are mixed up, this member keeps its ID, and no
// peer gets that ID.
func TestMovedPeersAreFoundByName(t *testing.T) {
	flags := []string{"etcd", "--name", "a", "--initial-cluster", "a=http://a:1,b=http://b:1,c=http://c:1"}
	cfg, err := config.Parse(flags, []string{"PONTOON_MOVED=true"})
	must(t, err)
	want := slices.Clone(cfg.Cluster)
	want[2].ID = 3

	members := []membership.Member{{ID: 2, Name: "a"}, {ID: 3, Name: "c"}, {ID: 4, Name: "d"}, {ID: cfg.ID, Name: "b"}}
	if got := withIDsOfNames(&cfg, &membership.Table{Members: members}); !slices.Equal(got, want) {
		t.Errorf("the members are %v, want %v", got, want)
	}
}

// pontoon members remove needs a client port, which etcd's flags do not open.
func TestLostDataAdviceNamesEtcdctl(t *testing.T) {
	cfg, err := config.Parse([]string{"etcd"}, nil)
	must(t, err)
	cfg.Rename(0xab)
	self := membership.Member{ID: cfg.ID, InstanceID: 1, PeerURLs: []string{cfg.PeerURL()}}

	err = CheckJoin(&membership.Table{Members: []membership.Member{self}}, cfg, 2, "http://peer:2380")
	if err == nil {
		t.Fatal("a member that has lost its data may join")
	}
	const want = "Check --data-dir and that the disk is mounted. Only if the data is lost, " +
		"start it once with PONTOON_REPLACE=true, or run etcdctl member remove ab and etcdctl member add"
	if got := err.Error(); !strings.HasSuffix(got, want) {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// The suggested commands work with etcd's settings, under which the HTTP API does not accept membership changes.
func TestMemberCommandsAsEtcd(t *testing.T) {
	cfg, err := config.Parse([]string{"etcd", "--name", "a"}, nil)
	must(t, err)
	table := &membership.Table{}
	for got, want := range map[string]string{
		addCommand(&cfg, table, cfg.ID, "http://a:1"): "etcdctl member add a --peer-urls http://a:1",
		addCommand(&cfg, table, 0xab, "http://b:1"):   "etcdctl member add NAME --peer-urls http://b:1",
		moveCommand(&cfg, table, 0xab):                "etcdctl member update ab --peer-urls " + cfg.PeerURL(),
		cfg.RemoveCommand(0xab):                       "etcdctl member remove ab",
	} {
		if got != want {
			t.Errorf("the command is %q, want %q", got, want)
		}
	}
}
