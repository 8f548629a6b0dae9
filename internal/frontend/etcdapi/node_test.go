package etcdapi

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/conns"
)

// testNode is a single member without raft. It uses the real state machine and the real hub.
type testNode struct {
	state replica.Replica
	hub   watch.Hub
	disk  testDisk
	url   string

	server  *Server
	catchUp func() // called by Sync and History, if not nil
	propose func() // called by Propose, if not nil

	unconfirmed error // returned by all linearizable reads, if not nil

	mu struct {
		sync.Mutex // held while a command is applied
		members    []api.Member
		leader     uint64
		full       bool
		lags       bool // changes are not published to watches before the next call of publish
	}
}

type testDisk struct {
	dir   string
	err   error  // result of CheckReserve
	check func() // called by CheckReserve, if not nil
}

func (d *testDisk) CreateTemp() (*os.File, error) { return os.CreateTemp(d.dir, "") }

func (d *testDisk) CheckReserve() error {
	if d.check != nil {
		d.check()
	}
	return d.err
}

func newTestNode() *testNode {
	n := &testNode{}
	n.state.State, n.state.Undoing = kv.NewStore(), make(chan struct{}, 4)
	n.state.State.BeforeDrop(func(h kv.History, to int64) { n.hub.Keep(h, to) })
	n.mu.leader = 1
	n.mu.members = []api.Member{{ID: 1, PeerURLs: []string{"http://127.0.0.1:9021"}, Role: api.RoleVoter}}
	return n
}

func (n *testNode) Propose(_ context.Context, c *kv.Command) (kv.Result, error) {
	if n.propose != nil {
		n.propose()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.leader == 0 {
		return kv.Result{}, errs.NoLeader
	}
	var b kv.Batch
	if err := kv.DecodeBatch(kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, c)), &b); err != nil {
		panic(err) // panic: no member could decode the command
	}
	n.state.Lock()
	r := n.state.State.Apply(n.state.State.Applied()+1, &b, nil)[0]
	n.state.Unlock()
	if !n.mu.lags {
		n.publishLocked()
	}
	return r, nil
}

func (n *testNode) publishLocked() {
	h, _ := n.state.Present(false)
	n.hub.PublishHistory(h, n.hub.Published()+1)
}

// lag delays the publication of later changes until the next call of publish, so that the state and the watches differ.
func (n *testNode) lag() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.lags = true
}

func (n *testNode) publish() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.publishLocked()
}

// pass advances the clock for leases.
func (n *testNode) pass(d time.Duration) {
	n.state.RLock()
	clock, seen := n.state.State.Clock()+1, n.state.State.Applied()
	n.state.RUnlock()
	for _, at := range []int64{clock, clock + d.Milliseconds()} { // the first tick starts leases that wait for one
		if _, err := n.Propose(context.Background(), &kv.Command{Op: kv.OpTick, Tick: kv.Tick{Clock: at, Seen: seen}}); err != nil {
			panic(err) // panic: there is a leader
		}
	}
}

func (n *testNode) Sync(_ context.Context, o frontend.ReadOptions) error {
	if n.catchUp != nil {
		n.catchUp()
	}
	return n.confirm(o)
}

// confirm stands for the request to the leader.
func (n *testNode) confirm(o frontend.ReadOptions) error {
	if o.Stale {
		return nil
	}
	return n.unconfirmed
}

func (n *testNode) Get(ctx context.Context, key string, o frontend.ReadOptions) (kv.Entry, int64, error) {
	return n.state.Get(ctx, key, o.Revision)
}

func (n *testNode) Read(ctx context.Context, o frontend.ReadOptions, whole bool, f func(*kv.View) error) error {
	if err := n.confirm(o); err != nil {
		return err
	}
	return n.state.Read(ctx, o.Revision, whole, f)
}

func (n *testNode) History(ctx context.Context, o frontend.ReadOptions) (kv.History, error) {
	h, _ := n.state.Present(false)
	return h, n.Sync(ctx, o)
}

func (n *testNode) Leases(
	_ context.Context, from int64, limit int, _ frontend.ReadOptions,
) (page []frontend.LeaseInfo, more bool, err error) {
	n.state.RLock()
	defer n.state.RUnlock()
	n.state.State.AscendLeases(from, frontend.MaxLeaseKeys, func(l kv.Lease, keys []string) bool {
		if more = len(page) == limit; !more {
			page = append(page, frontend.LeaseInfo{Lease: l, Remaining: l.Remaining(n.state.State.Clock()), Keys: keys})
		}
		return !more
	})
	return page, more, nil
}

func (n *testNode) Subscribe(f watch.Filter, _ bool) (*watch.Watcher, kv.History, *kv.View, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	h, _ := n.state.Present(false)
	w, err := n.hub.Add(f, h.Revision())
	return w, h, nil, err
}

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

func (n *testNode) RemoveMember(_ context.Context, id uint64, _ bool) error {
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

func (n *testNode) Raft() (cluster, term uint64) { return 7, 3 }

func (n *testNode) Status(context.Context) api.Status {
	h, _ := n.state.Present(false)
	return api.Status{ID: 1, Leader: n.Leader(), Term: 3, Revision: h.Revision(), Role: api.RoleLeader, EtcdURL: n.url}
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
func (n *testNode) Token(name string) (kv.Token, bool)    { return n.state.Token(name) }
func (n *testNode) Tokens() []kv.Token                    { return n.state.Tokens() }
func (n *testNode) NeedsToken() bool                      { return n.state.NeedsToken() }
func (n *testNode) FreshTokens(context.Context) error     { return nil }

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

// startAs serves a node that overrides some methods of n.
func (n *testNode) startAs(t testing.TB, node Node) {
	t.Helper()
	limits := frontend.Limits{MaxInFlight: 1000, MaxConns: 100, DefaultTimeout: 5 * time.Second, Memory: access.NewMemory(64 << 20)}
	who := &access.Access{Tokens: n, Log: zap.NewNop()}
	l, err := conns.Listen("127.0.0.1:0", "--listen-etcd", 100)
	if err != nil {
		t.Fatal(err)
	}
	n.url = "http://" + l.Addr().String()
	n.server = newServer(1, node, &n.disk, who, limits, zap.NewNop())
	s := n.server.port
	served := make(chan error)
	go func() { served <- s.Serve(l) }()
	t.Cleanup(func() {
		n.hub.Close()
		s.Close()
		if err := <-served; !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	})
}

// until waits until ok returns true.
func (n *testNode) until(t testing.TB, what string, ok func() bool) {
	t.Helper()
	limit := time.After(time.Minute)
	for !ok() {
		select {
		case <-time.After(time.Millisecond):
		case <-limit:
			t.Fatalf("not in time: %s", what)
		}
	}
}

// dial returns a client of the node, with the given additional configuration.
func (n *testNode) dial(t testing.TB, c clientv3.Config) *clientv3.Client {
	t.Helper()
	c.Endpoints, c.Logger, c.DialTimeout = []string{n.url}, zap.NewNop(), 5*time.Second
	client, err := clientv3.New(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// directCall returns the context for calling a method of the server without gRPC.
func directCall(t *testing.T) context.Context {
	return context.WithValue(t.Context(), callKey{}, &call{})
}
