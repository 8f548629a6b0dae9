package etcdapi

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
)

func (n *testNode) grant(t *testing.T, id int64) {
	t.Helper()
	if _, err := n.Propose(t.Context(), &kv.Command{Op: kv.OpGrant, Lease: id, TTL: 10 * time.Second}); err != nil {
		t.Fatal(err)
	}
}

// renewals is a stream that records its responses.
type renewals struct {
	pb.Lease_LeaseKeepAliveServer
	ctx  context.Context
	ttls []int64
}

func (r *renewals) Context() context.Context { return r.ctx }

func (r *renewals) Send(m *pb.LeaseKeepAliveResponse) error {
	r.ttls = append(r.ttls, m.TTL)
	return nil
}

// Renewals that are waiting at the same time are proposed together, as memory allows. If they were proposed one at a
// time, each would wait for a disk sync, and leases with a short TTL would expire.
func TestRenewalsAreProposedTogether(t *testing.T) {
	n := serve(t)
	n.grant(t, 1)
	n.server.core.limits.MaxInFlight = 1 // together they need only one slot
	memory, waiting := &n.server.core.limits.Memory.Renewals, make(chan int64, maxRenewals)
	for i := range int64(maxRenewals) {
		waiting <- i % 2 // every second one names no lease
	}
	memory.Limit = 4 * renewalBytes
	stream := &renewals{ctx: directCall(t)}
	err := n.server.services.lease.renewAndRespond(stream, 1, waiting)
	if err != nil || !slices.Equal(stream.ttls, []int64{10, 0, 10, 0, 10}) {
		t.Errorf("TTLs %v, %v", stream.ttls, err)
	}
	if calls := n.renewCalls.Load(); calls != 1 {
		t.Errorf("%d calls to the store, want 1", calls)
	}
	if slots := n.server.core.access.InFlight.Used.Load(); slots != 0 || memory.Used() != 0 {
		t.Errorf("%d slots and %d bytes are still in use", slots, memory.Used())
	}
}

// A stream returns one response for each renewal, in their order, also for leases that do not exist.
func TestManyRenewals(t *testing.T) {
	n := serve(t)
	n.grant(t, 2)
	stream, err := pb.NewLeaseClient(n.dial(t, clientv3.Config{}).ActiveConnection()).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	const count = 5 * maxRenewals
	go func() {
		for i := range count {
			_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(i)}) // if this fails, Recv fails too
		}
		_ = stream.CloseSend()
	}()
	for i := range count {
		r, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		if exists := i == 2; r.ID != int64(i) || (r.TTL != 0) != exists {
			t.Fatalf("response %d: %v", i, r)
		}
	}
	if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the stream ended with %v", err)
	}
}

// The store learns the shortest TTL on a stream, because that lease's next renewal may be waiting behind any other.
func TestStreamRemembersShortestTTL(t *testing.T) {
	n := serve(t)
	n.grant(t, 1)
	n.Apply(kv.Command{Op: kv.OpGrant, Lease: 2, TTL: time.Minute})
	ctx := directCall(t)
	for _, id := range []int64{2, 1, 2, 2} {
		if _, err := n.server.services.lease.renew(ctx, []int64{id}); err != nil {
			t.Fatal(err)
		}
	}
	if got := time.Duration(n.shortestTTL.Load()); got != 10*time.Second {
		t.Errorf("the shortest TTL is %v, want 10s", got)
	}
}

// A renewal that fails gets no response, because a TTL of 0 would make the client give up its lease.
func TestRenewalWithoutLeader(t *testing.T) {
	n := serve(t)
	n.grant(t, 1)
	n.setLeader(0)
	n.server.core.limits.DefaultTimeout = time.Millisecond
	if responses, err := n.server.services.lease.renew(directCall(t), []int64{1}); err == nil || len(responses) > 0 {
		t.Errorf("got %v, %v", responses, err)
	}
}

func TestAuditLogShowsFailedRenewal(t *testing.T) {
	n := serve(t)
	n.grant(t, 1)
	var audit strings.Builder
	n.server.core.access.Audit = &audit
	responses, err := n.server.services.lease.renew(directCall(t), []int64{2, 1})
	if err != nil || len(responses) != 2 || !strings.Contains(audit.String(), "lease_not_found") {
		t.Errorf("got %v, %v; audit log: %s", responses, err, &audit)
	}
}

func TestTimeToLiveIgnoresOtherLeases(t *testing.T) {
	n := serve(t)
	n.grant(t, 2)
	n.grant(t, 3)
	n.do(t, kv.Command{Op: kv.OpPut, Key: "other", Lease: 3})
	const many = replica.MaxLeaseKeys + 1
	for i := range many {
		n.do(t, kv.Command{Op: kv.OpPut, Key: fmt.Sprint(i), Lease: 2})
	}
	r, err := n.server.services.lease.LeaseTimeToLive(directCall(t), &pb.LeaseTimeToLiveRequest{ID: 1})
	if err != nil || r.TTL != -1 {
		t.Errorf("a lease that does not exist: %v, %v", r, err)
	}
	r, err = n.server.services.lease.LeaseTimeToLive(directCall(t), &pb.LeaseTimeToLiveRequest{ID: 2, Keys: true})
	if err != nil || len(r.Keys) != many {
		t.Errorf("got %d keys, %v; want %d", len(r.GetKeys()), err, many)
	}
}

// keyReadCounter counts the reads of leases that include their keys.
type keyReadCounter struct {
	*testNode
	reads int
}

func (n *keyReadCounter) Leases(
	ctx context.Context, from int64, limit int, o frontend.ReadOptions,
) ([]replica.LeaseInfo, bool, error) {
	page, more, err := n.testNode.Leases(ctx, from, limit, o)
	if len(page[0].Keys) > 0 {
		n.reads++
	}
	return page, more, err
}

// The keys of a lease are read only if the client asks for them. The TTL needs no rights.
func TestTimeToLiveReadsKeysOnlyIfNeeded(t *testing.T) {
	n := &keyReadCounter{testNode: newTestNode()}
	n.startAs(t, n)
	n.grant(t, 1)
	n.fill(t, replica.MaxLeaseKeys+1, 1)
	reader := func(name string, prefixes ...string) string {
		var rights kv.Rights
		for _, prefix := range prefixes {
			rights.Grants = append(rights.Grants, kv.Grant{Prefix: prefix})
		}
		return n.token(t, name, rights)
	}
	admin := n.token(t, "admin", kv.AllRights)
	for _, tt := range []struct {
		token     string
		keys      bool
		wantTTL   int64
		wantReads int
	}{
		{admin, false, 10, 0},
		{admin, true, 10, 1},
		{reader("everything", ""), false, 10, 0},
		{reader("other keys", "x"), false, 10, 0},
	} {
		n.reads = 0
		ctx := directCall(t)
		callOf(ctx).Authorization = []string{"Bearer " + tt.token}
		r, err := n.server.services.lease.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: tt.keys})
		if err != nil || r.GrantedTTL != tt.wantTTL || n.reads != tt.wantReads {
			t.Errorf("%s, with keys: %t: the granted TTL is %d after %d reads of the keys (%v), want %d after %d",
				tt.token, tt.keys, r.GetGrantedTTL(), n.reads, err, tt.wantTTL, tt.wantReads)
		}
	}
}

func TestManyLeases(t *testing.T) {
	n := serve(t)
	for i := range int64(leasePage + 1) {
		n.grant(t, kv.MinLeaseID+i)
	}
	r, err := n.server.services.lease.LeaseLeases(directCall(t), &pb.LeaseLeasesRequest{})
	if err != nil || len(r.Leases) != leasePage+1 {
		t.Errorf("got %d leases, %v; want %d", len(r.GetLeases()), err, leasePage+1)
	}
}

func TestNegativeLeaseIDs(t *testing.T) {
	n := serve(t)
	for _, id := range []int64{kv.MinLeaseID, -2} {
		lockKey := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "a/%x", id)) // with a minus sign, as in etcd
		withID := strings.NewReplacer("$ID", fmt.Sprint(id), "$KEY", lockKey).Replace
		for _, step := range []struct{ call, body, want string }{
			{"lease/grant", `{"ID":"$ID","TTL":60}`, `"ID":"$ID"`},
			{"lock/lock", `{"name":"YQ==","lease":"$ID"}`, `"key":"$KEY"`},
			{"kv/put", `{"key":"$KEY","lease":"$ID","prev_kv":true}`, `"lease":"$ID"`},
			{"kv/txn", `{"compare":[{"key":"$KEY","target":"LEASE","lease":"$ID"}]}`, `"succeeded":true`},
			{"kv/txn", `{"compare":[{"key":"$KEY","target":"LEASE","result":"LESS","lease":0}]}`, `"succeeded":true`},
			{"lease/keepalive", `{"ID":"$ID"}`, `"TTL":"60"`},
			{"lease/timetolive", `{"ID":"$ID","keys":true}`, `"keys":["$KEY"]`},
			{"lease/leases", `{}`, `"leases":[{"ID":"$ID"}]`},
			{"lease/revoke", `{"ID":"$ID"}`, `"header"`},
		} {
			_, got := n.post(t, "/v3/"+step.call, withID(step.body))
			if want := withID(step.want); !strings.Contains(got, want) {
				t.Fatalf("%s: got %s, want %s", step.call, got, want)
			}
		}
	}
}

// A user can list the leases as long as it may read all their keys.
func TestUserListsLeases(t *testing.T) {
	n := serve(t)
	n.grant(t, 1)
	root := n.dial(t, clientv3.Config{Username: "admin", Password: n.token(t, "admin", kv.AllRights)})
	user := n.reader(t, "a/")
	for _, tt := range []struct {
		key  string
		want error
	}{{"a/1", nil}, {"b/1", rpctypes.ErrPermissionDenied}} {
		if _, err := root.Put(t.Context(), tt.key, "", clientv3.WithLease(1)); err != nil {
			t.Fatal(err)
		}
		if _, err := user.Leases(t.Context()); !errors.Is(err, tt.want) {
			t.Errorf("with the key %s, listing the leases returned %v, want %v", tt.key, err, tt.want)
		}
	}
}
