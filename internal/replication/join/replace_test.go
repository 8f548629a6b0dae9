package join

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// A member that has lost its data gets a new ID, whichever step an earlier start has reached. A
// member that was never in the cluster is not added automatically.
func TestReplace(t *testing.T) {
	const instanceID = 9
	peers := []membership.ClusterEntry{{ID: 1, URL: peerURL(1)}, {ID: 2, URL: peerURL(2)}, {ID: 3, URL: peerURL(3)}}
	lost := membership.New("x", peers, map[uint64]uint64{1: 5, 2: 6, 3: 7})
	apply := func(m *membership.Table, c membership.TableChange) *membership.Table {
		t.Helper()
		c.Version = membership.ChangeVersion
		next, err := m.Apply(m.AssignID(c))
		if err != nil {
			t.Fatal(err)
		}
		return next
	}
	replacement := membership.Member{PeerURLs: []string{peerURL(2)}, Learner: true}
	removed := apply(lost, membership.TableChange{Op: membership.OpRemove, Member: membership.Member{ID: 2}})
	added := apply(removed, membership.TableChange{Op: membership.OpAdd, Member: replacement})
	join := func(instance uint64) membership.TableChange {
		return membership.TableChange{Op: membership.OpJoin, Member: membership.Member{ID: 4, InstanceID: instance}}
	}
	joined, again := apply(added, join(instanceID)), apply(added, join(8))
	for _, x := range []struct {
		name  string
		table *membership.Table
		id    uint64 // value of --id
		want  uint64 // the new ID, or 0 for an error that says how to add the member
	}{
		{"lost", lost, 2, 4}, {"the old one is removed", removed, 2, 4}, {"the new one is added", added, 2, 4},
		{"the new one has joined", joined, 2, 4},
		{"lost a second time", again, 2, 5}, {"new", lost, 7, 0}, {"new, and its ID is in use", joined, 4, 0},
	} {
		table, changes := x.table, 0
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == Path {
				var req Request
				if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
					t.Error(err)
				}
				from, err := types.IDFromString(r.Header.Get("X-Server-From"))
				if err != nil || table.IsRemoved(uint64(from)) {
					t.Errorf("members reject a request from removed member %v: %v", from, err)
				}
				c := req.Change()
				if c.Op == membership.OpRemove && c.Successor == nil {
					t.Error("the request could remove a running member")
				}
				table = apply(table, c)
				changes++
			}
			info := transport.ClusterInfo{Member: 1, Format: storage.CurrentFormat, Members: table}
			_ = json.NewEncoder(w).Encode(info) // an error means that the caller has left
		}))
		t.Cleanup(srv.Close)
		cfg := config.Config{ID: x.id, Replace: true}
		cfg.Cluster = []membership.ClusterEntry{{ID: 1, URL: srv.URL}, {ID: x.id, URL: peerURL(x.id)}}
		n := &Joiner{InstanceID: instanceID, MayBootstrap: true, Log: zap.NewNop(), Cfg: cfg}
		got, err := n.poll(t.Context())
		if x.want == 0 {
			if err == nil || !strings.Contains(err.Error(), "to add it") {
				t.Errorf("%s: poll returned the error %v, want one that says how to add the member", x.name, err)
			}
			if got != nil || changes != 0 {
				t.Errorf("%s: poll returned the table %v after %d changes, want no table and no changes",
					x.name, got, changes)
			}
			continue
		}
		if err != nil || n.Cfg.ID != x.want || n.Cfg.PeerURL() != peerURL(2) {
			t.Errorf("%s: member %d at %s, want %d: %v", x.name, n.Cfg.ID, n.Cfg.PeerURL(), x.want, err)
			continue
		}
		if m, _ := got.Get(x.want); m.InstanceID != instanceID || len(got.Members) != 3 {
			t.Errorf("%s: the table is %+v", x.name, got)
		}
	}
}

// --cluster stays the same while members are replaced and added, so the IDs in it become those of other members.
func TestCurrentIDs(t *testing.T) {
	table := &membership.Table{Removed: []uint64{1, 2}}
	for id, url := range map[uint64]uint64{3: 3, 4: 2, 5: 1, 6: 4} {
		table.Members = append(table.Members, membership.Member{ID: id, PeerURLs: []string{peerURL(url)}})
	}
	cfg := &config.Config{ID: 4, Replace: true} // member 4 at URL 4 has data of member 6
	for id := uint64(1); id <= 5; id++ {
		cfg.Cluster = append(cfg.Cluster, membership.ClusterEntry{ID: id, URL: peerURL(id)})
	}
	cfg.Rename(6)
	cfg.Cluster = withCurrentIDs(cfg, table)
	got := membership.DescribePeers(cfg.Cluster)
	want := membership.DescribePeers([]membership.ClusterEntry{
		{ID: 5, URL: peerURL(1)}, {ID: 4, URL: peerURL(2)}, {ID: 3, URL: peerURL(3)}, {ID: 6, URL: peerURL(4)},
		{ID: 7, URL: peerURL(5)},
	})
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if moved, ok := matchesTable(cfg, table); moved || !ok {
		t.Errorf("the list does not match the table: %v, %v", moved, ok)
	}
}

// With --replace, data of another cluster is still detected, and all members can still move together.
func TestCurrentIDsOfOtherURLs(t *testing.T) {
	table := &membership.Table{}
	cfg := &config.Config{ID: 3, Replace: true}
	for id := uint64(1); id <= 3; id++ {
		table.Members = append(table.Members, membership.Member{ID: id, PeerURLs: []string{peerURL(id)}})
		cfg.Cluster = append(cfg.Cluster, membership.ClusterEntry{ID: id, URL: peerURL(id + 10)})
	}
	cfg.Cluster[2].URL = peerURL(3)
	got := withCurrentIDs(cfg, table)
	if !slices.Equal(got, cfg.Cluster) {
		t.Errorf("got %v, want %v", got, cfg.Cluster)
	}
	if moved, ok := matchesTable(cfg, table); moved || ok {
		t.Errorf("the list matches the table: %v, %v", moved, ok)
	}
}

// Without --replace, the peers in --cluster get only the IDs of their successors. These are independent of the URLs, so
// that all members can still move together.
func TestWithSuccessors(t *testing.T) {
	table := &membership.Table{Removed: []uint64{1, 2, 3, 4}, Members: []membership.Member{
		{ID: 5, PeerURLs: []string{peerURL(1)}, Replaces: []uint64{1, 4}},
		{ID: 6, PeerURLs: []string{peerURL(2)}, Replaces: []uint64{2}},
		{ID: 7, PeerURLs: []string{peerURL(3)}}, // added by an operator
	}}
	for _, moved := range []uint64{0, 10} {
		entries := func(ids ...uint64) (all []membership.ClusterEntry) {
			for i, id := range ids {
				all = append(all, membership.ClusterEntry{ID: id, URL: peerURL(uint64(i+1) + moved)})
			}
			return all
		}
		cfg := &config.Config{ID: 2, Cluster: entries(1, 2, 3), Moved: moved > 0}
		cfg.Rename(6)
		if got, want := withSuccessors(cfg, table), entries(5, 6, 3); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}
