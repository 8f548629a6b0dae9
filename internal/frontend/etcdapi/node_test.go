package etcdapi

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/effort"
	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/storetest"
)

func TestMain(m *testing.M) { effort.Main(m) }

// testNode is a single member without raft.
type testNode struct {
	*storetest.Store
	url     string
	server  *Server
	propose func() // called by Propose, if not nil

	renewCalls  atomic.Int64
	shortestTTL atomic.Int64 // of the latest renewal
	lagging     atomic.Bool  // renewals fail with errs.Lagging

	mu struct {
		sync.Mutex
		members []api.Member
		leader  uint64
		full    bool
		loss    error
	}
}

func newTestNode() *testNode {
	n := &testNode{Store: storetest.New(kv.NewClusterState())}
	n.mu.leader = 1
	n.mu.members = []api.Member{{ID: 1, PeerURLs: []string{"http://127.0.0.1:9021"}, Role: api.RoleVoter}}
	return n
}

func (n *testNode) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	if n.propose != nil {
		n.propose()
	}
	if n.Leader() == 0 {
		return kv.Result{}, errs.NoLeader
	}
	if err := n.Trouble.Load(); err != nil {
		return kv.Result{}, err
	}
	return n.Store.Propose(ctx, c)
}

func (n *testNode) Renew(ctx context.Context, renewals []*frontend.Renewal) {
	n.renewCalls.Add(1)
	for _, r := range renewals {
		n.shortestTTL.Store(int64(r.ShortestTTL))
		if n.lagging.Load() {
			r.Err = errs.Lagging
		} else {
			r.Result, r.Err = n.Propose(ctx, r.Command)
		}
	}
}

// pass advances the clock for leases.
func (n *testNode) pass(d time.Duration) {
	n.AdvanceClock(time.Millisecond) // starts the leases that wait for the clock to advance
	n.AdvanceClock(d)
}

func (n *testNode) Backups() frontend.Backups { return nil }

func (n *testNode) InstanceIDs() []uint64 { return []uint64{1} }

func (n *testNode) Members() []api.Member {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.members
}

func (n *testNode) AddMember(_ context.Context, m api.MemberAdd) (api.Member, bool, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	added := api.Member{ID: uint64(len(n.mu.members) + 1), PeerURLs: []string{m.PeerURL}, Role: api.RoleLearner}
	n.mu.members = append(n.mu.members, added)
	return added, true, nil
}

func (n *testNode) RemoveMember(_ context.Context, id uint64, _ membership.Removal) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if id == 1 {
		return errs.LastVoter
	}
	n.mu.members = n.mu.members[:1]
	return nil
}

func (n *testNode) UpdateMember(context.Context, uint64, string) error { return errs.MemberExists }
func (n *testNode) PromoteMember(context.Context, uint64) error        { return errs.LearnerBehind }
func (n *testNode) TransferLeader(context.Context, uint64) error       { return errs.TransferRefused }

func (n *testNode) Leader() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.leader
}

func (n *testNode) setLeader(id uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.leader = id
}

func (n *testNode) Full() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.full
}

func (n *testNode) DataLoss() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.loss
}

func (n *testNode) Raft() (cluster, term uint64) { return 7, 3 }

func (n *testNode) Status(context.Context) api.Status {
	return api.Status{ID: 1, Leader: n.Leader(), Term: 3, Revision: n.Changes().Revision(), Role: api.RoleLeader, EtcdURL: n.url}
}

func (n *testNode) MemberStatus(ctx context.Context, id uint64) (api.Status, error) {
	if id != 1 || ctx.Err() != nil {
		return api.Status{}, errs.MemberUnreachable
	}
	return n.Status(ctx), nil
}

func (n *testNode) Checks(context.Context) []frontend.Check {
	if n.Leader() == 0 {
		return []frontend.Check{{Name: "leader", Err: errors.New("none")}}
	}
	return nil
}

func (n *testNode) Live(context.Context) []frontend.Check { return nil }

const maxRequest = frontend.DefaultEtcdRequest

// serve starts a node that serves etcd's API.
func serve(t testing.TB) *testNode {
	t.Helper()
	n := newTestNode()
	n.start(t)
	return n
}

func (n *testNode) start(t testing.TB) {
	t.Helper()
	n.startAs(t, n)
}

// startAs serves a node that overrides some methods of n, with optional changes to the limits.
func (n *testNode) startAs(t testing.TB, node Node, changes ...func(*frontend.Limits)) {
	t.Helper()
	limits := frontend.Limits{
		MaxInFlight:    1000,
		MaxConns:       100,
		DefaultTimeout: 5 * time.Second,
		MaxTimeout:     time.Minute,
		Memory:         fairshare.NewMemory(64 << 20),
	}
	for _, change := range changes {
		change(&limits)
	}
	who := &access.Access{Tokens: n, Log: zap.NewNop()}
	l, err := conns.Listen("127.0.0.1:0", "--listen-etcd", 100)
	if err != nil {
		t.Fatal(err)
	}
	n.url = "http://" + l.Addr().String()
	n.mu.members[0].Name, n.mu.members[0].EtcdURLs = "pontoon-1", []string{n.url}
	n.server = New(1, node, who, limits, Monitoring{}, zap.NewNop())
	s := n.server
	served := make(chan error)
	go func() { served <- s.Serve(l) }()
	t.Cleanup(func() {
		n.Hub.Close()
		s.Close()
		if err := <-served; !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	})
}

// dial returns a client of the node, with the given additional configuration.
func (n *testNode) dial(t testing.TB, c clientv3.Config) *clientv3.Client {
	t.Helper()
	c.Endpoints, c.Logger, c.DialTimeout = []string{n.url}, zap.NewNop(), poll.Timeout
	client, err := clientv3.New(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// directCall returns the context for calling a method of the server without gRPC.
func directCall(t testing.TB) context.Context {
	return context.WithValue(t.Context(), callKey{}, &call{})
}
