package join

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

func peerURL(id uint64) string { return fmt.Sprintf("http://127.0.0.1:%d", 1000+id) }

// A member that cannot join learns why and what to do, even if other peers are down.
func TestJoinErrors(t *testing.T) {
	var response any
	status := http.StatusOK
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(status)
		if err := json.NewEncoder(w).Encode(response); err != nil {
			t.Error(err)
		}
	}))
	t.Cleanup(srv.Close)
	down := "http://127.0.0.1:1"
	cfg := config.Config{ID: 4}
	cfg.Cluster = []membership.ClusterEntry{{ID: 1, URL: srv.URL}, {ID: 2, URL: down}, {ID: 4, URL: peerURL(4)}}
	own := []membership.ClusterEntry{{ID: 4, URL: peerURL(4)}}
	member := func(id, url, instanceID uint64) membership.Member {
		return membership.Member{ID: id, PeerURLs: []string{peerURL(url)}, InstanceID: instanceID}
	}
	first := member(1, 1, 0)
	table := func(ms ...membership.Member) transport.ClusterInfo {
		members := append([]membership.Member{first}, ms...)
		table := &membership.Table{ClusterID: 7, Members: members}
		return transport.ClusterInfo{Member: 1, Format: storage.CurrentFormat, Members: table}
	}
	earlierBuild := table(member(4, 4, 0))
	earlierBuild.Format = 0
	replaced := table(member(20, 4, 0))
	replaced.Members.Removed = []uint64{4}
	for _, tt := range []struct {
		response any
		status   int
		cfg      config.Config
		want     string
		refusal  error // the error that it wraps, if waiting is useless
	}{
		{table(), 200, cfg, "pontoon members add --id 4 " + peerURL(4) + " --endpoints HOST:PORT;", nil},
		{table(member(20, 4, 0)), 200, cfg, "start it with --id 20", nil},
		{table(member(4, 5, 0), member(20, 4, 0)), 200, cfg, "start it with --id 20", storage.ErrRefused},
		{replaced, 200, cfg, "start it with --id 20", storage.ErrRefused},
		{table(member(4, 5, 0)), 200, cfg, "pontoon members move 4 " + peerURL(4), storage.ErrRefused},
		{table(member(4, 4, 8)), 200, cfg, "remove it (pontoon members remove 4 ", storage.ErrRefused},
		{transport.ClusterInfo{Member: 1, InstanceID: 3}, 200, cfg, "without --join", nil},
		{earlierBuild, 200, cfg, "runs an earlier build; the cluster was not changed", storage.ErrRefused},
		{"not found", 404, cfg, "--cluster needs the peer URLs", nil},
		{nil, 200, config.Config{ID: 4, Cluster: append(own, membership.ClusterEntry{ID: 2, URL: down})},
			"no response from " + down, nil},
		{nil, 200, config.Config{ID: 4, Cluster: own}, "--join requires", config.ErrUsage},
	} {
		response, status = tt.response, tt.status
		_, _, err := (&Joiner{Cfg: tt.cfg, InstanceID: 7, Log: zap.NewNop()}).queryMembers(t.Context())
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("got %v, want %q", err, tt.want)
		}
		for _, end := range []error{storage.ErrRefused, config.ErrUsage} {
			if errors.Is(err, end) != (tt.refusal == end) {
				t.Errorf("%v: wraps %v: %v", err, end, errors.Is(err, end))
			}
		}
	}
}

// A member that has not started yet is logged as an error only after a grace period. Other problems are logged at once.
func TestWaitIsLogged(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	j := &Joiner{Log: zap.New(core)}
	notStarted := j.explainMissing(map[string]error{"a": transport.ErrNoAnswer, "b": transport.ErrNoAnswer})
	j.logWait(notStarted, true)
	j.logWait(notStarted, true)
	j.logWait(errors.New("wrong --id"), true)
	j.logWait(notStarted, false)
	j.logWait(notStarted, false)

	var got []any
	for _, entry := range logs.All() {
		got = append(got, entry.ContextMap()["error"])
	}
	if want := []any{nil, "wrong --id", "no response; no response"}; !slices.Equal(got, want) {
		t.Errorf("logged the errors %q, want %q", got, want)
	}
}

// If a member is missing, the others wait and say for which one. Members with different lists also
// wait.
func TestJoinersWait(t *testing.T) {
	var peers []membership.ClusterEntry
	all := make([]*Joiner, 2)
	for i := range all {
		cfg := config.Config{ID: uint64(i + 1), ClusterToken: "x"}
		all[i] = &Joiner{InstanceID: uint64(i + 1), MayBootstrap: true, Log: zap.NewNop(), Cfg: cfg}
		peers = append(peers, membership.ClusterEntry{ID: uint64(i + 1), URL: newPeer(t, func() any { return all[i].info() })})
	}
	all[0].Cfg.Cluster = append(slices.Clone(peers), membership.ClusterEntry{ID: 3, URL: "http://127.0.0.1:1"})
	all[1].Cfg.Cluster = peers
	query := func(b *Joiner) string {
		table, instanceIDs, err := b.queryMembers(t.Context())
		if table != nil || len(instanceIDs) != 1 || err == nil {
			t.Fatalf("table %v, instanceIDs %v, %v", table, instanceIDs, err)
		}
		return err.Error()
	}
	if why := query(all[1]); !strings.Contains(why, peers[0].URL+" is member 1 of the cluster") ||
		!strings.Contains(why, "3 (http://127.0.0.1:1)") {
		t.Errorf("with different lists: %s", why)
	}
	all[1].Cfg.Cluster = all[0].Cfg.Cluster
	all[1].Cfg.ClusterToken = "y"
	if why := query(all[0]); !strings.Contains(why, "no response from http://127.0.0.1:1") ||
		!strings.Contains(why, peers[1].URL) || !strings.Contains(why, "to start without one of them") {
		t.Errorf("with one member down and one with another token: %s", why)
	}
}

// A node that was started with the --id of another one is reported, before and after the cluster was created.
func TestWrongID(t *testing.T) {
	var info [2]transport.ClusterInfo
	peers := []membership.ClusterEntry{
		{ID: 1, URL: newPeer(t, func() any { return info[0] })}, {ID: 2, URL: newPeer(t, func() any { return info[1] })},
	}
	n := &Joiner{InstanceID: 7, MayBootstrap: true, Log: zap.NewNop(), Cfg: config.Config{ID: 1, Cluster: peers}}
	info[1] = transport.ClusterInfo{Member: 1, Format: storage.CurrentFormat, InstanceID: 8, Cluster: describeCluster(&n.Cfg)}
	want := peers[1].URL + " is the URL of member 2, but the process there runs as member 1"
	if _, _, err := n.queryMembers(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("without a cluster: %v, want %q", err, want)
	}
	table := membership.New("", peers, map[uint64]uint64{1: 5, 2: 6})
	info = [2]transport.ClusterInfo{
		{Member: 1, Format: storage.CurrentFormat, Members: table},
		{Member: 2, Format: storage.CurrentFormat, Members: table},
	}
	want = "member 1 is already running at " + peers[0].URL
	for _, n.Cfg.Replace = range []bool{false, true} {
		_, _, err := n.queryMembers(t.Context())
		if err == nil || !strings.Contains(err.Error(), want) || errors.Is(err, storage.ErrRefused) == n.Cfg.Replace {
			t.Errorf("with a cluster, --replace=%v: %v, want %q", n.Cfg.Replace, err, want)
		}
	}
}

// A member without data that is known only from a leftover snapshot does not count toward a new cluster.
func TestKnownMemberWithoutData(t *testing.T) {
	cfg := config.Config{ID: 1, Cluster: []membership.ClusterEntry{{ID: 1, URL: peerURL(1)}}}
	url := newPeer(t, func() any {
		return transport.ClusterInfo{Member: 2, Format: storage.CurrentFormat, InstanceID: 8, Cluster: describeCluster(&cfg)}
	})
	n := &Joiner{Cfg: cfg, InstanceID: 7, MayBootstrap: true, Known: []membership.Member{{ID: 2, PeerURLs: []string{url}}}}
	if _, instanceIDs, err := n.queryMembers(t.Context()); err != nil || len(instanceIDs) != 1 {
		t.Error(instanceIDs, err)
	}
}

// Messages show the URL of a peer with the scheme that is in use, even if --cluster has another.
func TestRefusalShowsSchemeInUse(t *testing.T) {
	cfg := config.Default()
	cfg.SecretFile = "cluster.secret"
	self := membership.Member{ID: cfg.ID, InstanceID: 1, PeerURLs: []string{cfg.PeerURL()}}

	err := CheckJoin(&membership.Table{Members: []membership.Member{self}}, cfg, 2, "http://peer:2380")
	const want = "the cluster of https://peer:2380"
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("CheckJoin returned %v, want an error that contains %q", err, want)
	}
}

// newPeer returns the URL of a peer that responds with the result of info.
func newPeer(t *testing.T, info func() any) (url string) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if err := json.NewEncoder(w).Encode(info()); err != nil {
			t.Error(err)
		}
	}))
	t.Cleanup(srv.Close)
	return srv.URL
}

// hungPeer returns the URL of a peer that accepts connections, but never responds.
func hungPeer(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return "http://" + l.Addr().String()
}

// A member that has lost its data cannot join, even if another peer hangs. A member that is in
// --cluster but not in the cluster receives the command that adds it, only once.
func TestJoinerIsRejected(t *testing.T) {
	peers := []membership.ClusterEntry{{ID: 2, URL: peerURL(2)}, {ID: 3, URL: peerURL(3)}}
	table := membership.New("x", peers, map[uint64]uint64{2: 5, 3: 7})
	member := newPeer(t, func() any { return transport.ClusterInfo{Member: 2, Format: storage.CurrentFormat, Members: table} })
	b := Joiner{InstanceID: 7, MayBootstrap: true, Log: zap.NewNop(), Cfg: config.Config{ID: 3, ClusterToken: "x"}}
	b.Cfg.Cluster = []membership.ClusterEntry{
		{ID: 1, URL: hungPeer(t)}, {ID: 2, URL: member}, {ID: 3, URL: peerURL(3)}, {ID: 4, URL: peerURL(4)},
	}
	if got, err := b.Enter(t.Context()); err != nil || got.ClusterID != table.ClusterID {
		t.Errorf("with its instance ID: %v, %v", got, err)
	}
	sameMember := strings.Replace(member, "127.0.0.1", "localhost", 1)
	b.Cfg.Cluster = append(b.Cfg.Cluster[1:], membership.ClusterEntry{ID: 5, URL: sameMember})
	b.InstanceID = 8
	_, err := b.Enter(t.Context())
	if !errors.Is(err, storage.ErrRefused) || !strings.Contains(err.Error(), "if the data is lost") {
		t.Errorf("with another instance ID: %v", err)
	}
	b.Cfg.ID = 4
	table, err = b.poll(t.Context())
	if table != nil || errors.Is(err, storage.ErrRefused) ||
		strings.Count(err.Error(), "members add --id 4 "+peerURL(4)) != 1 {
		t.Errorf("not in the cluster: %v, %v", table, err)
	}
}

// With FindID, a member keeps its provisional ID and waits until its URL is added. It then joins with the added ID.
func TestJoinerFindsItsID(t *testing.T) {
	c := newFakeCluster(t, 3)
	j := &Joiner{Cfg: c.cfg, InstanceID: 7, FindID: true, Log: zap.NewNop()}
	j.Cfg.SetPeerURL(peerURL(4))
	_, err := j.poll(t.Context())
	if err == nil || errors.Is(err, storage.ErrRefused) || j.Cfg.ID != 1 {
		t.Fatalf("before it is added, member %d gets %v, want member 1 to wait", j.Cfg.ID, err)
	}

	c.apply(membership.OpAdd, membership.Member{ID: 4, PeerURLs: []string{peerURL(4)}, Learner: true})
	if _, err := j.poll(t.Context()); err != nil || j.Cfg.ID != 4 {
		t.Errorf("after it is added, member %d gets %v, want member 4 to join", j.Cfg.ID, err)
	}
}

// A member that is waiting for its first snapshot has an empty table, so it learns from the peers
// in --cluster that it was removed. A member of a former cluster learns it in the same way.
func TestRemoved(t *testing.T) {
	members := []membership.Member{{ID: 1, PeerURLs: []string{peerURL(1)}}}
	table := &membership.Table{ClusterID: 7, Members: members, Removed: []uint64{4}}
	member := newPeer(t, func() any { return transport.ClusterInfo{Member: 1, Format: storage.CurrentFormat, Members: table} })
	cfg := config.Config{ID: 4}
	cfg.Cluster = []membership.ClusterEntry{{ID: 2, URL: hungPeer(t)}, {ID: 1, URL: member}, {ID: 4, URL: peerURL(4)}}
	removed := func(cluster uint64) error {
		return CheckRemoved(t.Context(), transport.PeerClient{}, cfg, &membership.Table{ClusterID: cluster})
	}
	start := time.Now()
	if err := removed(7); err == nil || time.Since(start) > transport.QueryTimeout {
		t.Errorf("removed, while a peer hangs: %v after %v", err, time.Since(start))
	}
	cfg.Cluster = cfg.Cluster[1:]
	if err := removed(8); err != nil {
		t.Errorf("in another cluster: %v", err)
	}
	if err := removed(7); errors.Is(err, ErrReplaced) {
		t.Errorf("removed by an operator: %v", err)
	}
	members[0].Replaces = []uint64{4}
	if err := removed(7); !errors.Is(err, ErrReplaced) {
		t.Errorf("replaced: %v", err)
	}
	table = table.Continued(9)
	if err := removed(7); errors.Is(err, ErrReplaced) || !strings.Contains(fmt.Sprint(err), "without member 4") {
		t.Errorf("in a former cluster: %v", err)
	}
	table = &membership.Table{ClusterID: 7, Members: table.Members}
	if err := removed(7); err != nil {
		t.Errorf("not removed: %v", err)
	}
}

// The header of a snapshot and the response to a joining member are either rejected, or safe to use.
func FuzzSmallFiles(f *testing.F) {
	encode := func(v any) []byte {
		b, err := json.Marshal(v)
		if err != nil {
			f.Fatal(err)
		}
		return b
	}
	table := membership.New("x", []membership.ClusterEntry{{ID: 1, URL: peerURL(1)}, {ID: 2, URL: peerURL(2)}}, nil)
	withoutURLs := &membership.Table{ClusterID: 1, Members: []membership.Member{{ID: 1}, {ID: 2}}}
	for _, m := range []*membership.Table{table, withoutURLs} {
		f.Add(encode(storage.SnapshotHeader{Index: 5, Term: 2, Members: m}))
		f.Add(encode(transport.ClusterInfo{Member: 1, Format: storage.CurrentFormat, Members: m}))
	}
	for _, s := range []string{
		"", "7\n", "-1", "18446744073709551615", "99999999999999999999", "null", "{}", "[]",
		`{"index":1,"term":1,"members":null}`,
		`{"index":1,"term":1,"members":{"cluster_id":"1","members":[null]}}`,
		`{"index":1,"term":1,"members":{"cluster_id":"1","members":[{"id":1}]}}`,
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if h, err := storage.DecodeHeader(data); err == nil {
			if err := h.Members.Check(); err != nil || h.Index == 0 {
				t.Fatalf("accepted %s: %v", data, err)
			}
			useTable(h.Members)
		}
		if info, err := transport.DecodeInfo(bytes.NewReader(data)); err == nil {
			useTable(info.Members)
			_ = CheckJoin(info.Members, config.Default(), 7, "http://peer") // most tables do not contain it
		}
	})
}

// useTable uses a member table as a starting member does.
func useTable(m *membership.Table) {
	m.NextID()
	for _, x := range m.Members {
		_ = x.PeerURLs[0]
		remove := membership.TableChange{Version: membership.ChangeVersion, Op: membership.OpRemove, Member: x}
		_, _ = m.Apply(remove) // removing the last voter fails
	}
}

// Only valid URLs of other members are collected, each of them once, and only a limited number.
func TestCallerList(t *testing.T) {
	callers := &callerList{own: "http://a:1"}
	call := func(header string) {
		r := httptest.NewRequest(http.MethodGet, "/raft", nil)
		r.Header.Set("X-PeerURLs", header)
		w := httptest.NewRecorder()
		callers.serve(w, r)
		if w.Code != http.StatusServiceUnavailable {
			t.Errorf("the caller %q got status %d, want 503 so that it retries", header, w.Code)
		}
	}
	for _, header := range []string{"", "b:1", "http://b:1/path", "http://a:1", "https://B:1", "http://b:1", "http://c:1,http://d:1"} {
		call(header)
	}
	if got := callers.urls(); !slices.Equal(got, []string{"https://b:1", "http://c:1"}) {
		t.Errorf("collected %q", got)
	}
	for i := range 2 * maxCallers {
		call(fmt.Sprint("http://e:", i+1))
	}
	if got := len(callers.urls()); got != maxCallers {
		t.Errorf("collected %d URLs", got)
	}
}
