package etcdapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend/conns"
)

// keys shows a response: the keys with their values, the count, and whether there are more.
func keys(r *clientv3.GetResponse) string {
	var b strings.Builder
	for _, kv := range r.Kvs {
		fmt.Fprintf(&b, "%s=%s ", kv.Key, kv.Value)
	}
	fmt.Fprintf(&b, "of %d", r.Count)
	if r.More {
		b.WriteString(", more")
	}
	return b.String()
}

func TestRange(t *testing.T) {
	c := serve(t).dial(t, clientv3.Config{})
	ctx := t.Context()
	for _, kv := range [][2]string{{"a", "9"}, {"b", "3"}, {"c", "5"}, {"b", "4"}, {"d", "1"}} { // revisions 2 to 6
		if _, err := c.Put(ctx, kv[0], kv[1]); err != nil {
			t.Fatal(err)
		}
	}
	all := clientv3.WithPrefix()
	by := clientv3.WithSort
	lowest := func(filter clientv3.OpOption) []clientv3.OpOption {
		return []clientv3.OpOption{all, by(clientv3.SortByValue, clientv3.SortNone), clientv3.WithLimit(1), filter}
	}
	for _, tt := range []struct {
		key  string
		opts []clientv3.OpOption
		want string
	}{
		{"b", nil, "b=4 of 1"},
		{"x", nil, "of 0"},
		{"", []clientv3.OpOption{all}, "a=9 b=4 c=5 d=1 of 4"},
		{"b", []clientv3.OpOption{clientv3.WithFromKey()}, "b=4 c=5 d=1 of 3"},
		{"b", []clientv3.OpOption{clientv3.WithRange("d")}, "b=4 c=5 of 2"},
		{"d", []clientv3.OpOption{clientv3.WithRange("b")}, "of 0"},
		{"", []clientv3.OpOption{all, clientv3.WithLimit(2)}, "a=9 b=4 of 4, more"},
		{"", []clientv3.OpOption{all, clientv3.WithLimit(4)}, "a=9 b=4 c=5 d=1 of 4"},
		{"", []clientv3.OpOption{all, clientv3.WithCountOnly()}, "of 4"},
		{"", []clientv3.OpOption{all, clientv3.WithKeysOnly()}, "a= b= c= d= of 4"},
		{"", []clientv3.OpOption{all, clientv3.WithRev(4)}, "a=9 b=3 c=5 of 3"},
		{"", []clientv3.OpOption{all, clientv3.WithSerializable()}, "a=9 b=4 c=5 d=1 of 4"},
		{"", []clientv3.OpOption{all, by(clientv3.SortByKey, clientv3.SortDescend), clientv3.WithLimit(3)}, "d=1 c=5 b=4 of 4, more"},
		{"", []clientv3.OpOption{all, by(clientv3.SortByValue, clientv3.SortAscend), clientv3.WithKeysOnly()}, "d= b= c= a= of 4"},
		{"", []clientv3.OpOption{all, by(clientv3.SortByVersion, clientv3.SortDescend), clientv3.WithLimit(1)}, "b=4 of 4, more"},
		{"", []clientv3.OpOption{all, by(clientv3.SortByValue, clientv3.SortNone), clientv3.WithLimit(2)}, "b=4 c=5 of 4, more"},
		{"", clientv3.WithFirstCreate(), "a=9 of 4, more"},
		{"", clientv3.WithLastRev(), "d=1 of 4, more"},
		{"", []clientv3.OpOption{all, clientv3.WithMinModRev(4), clientv3.WithMaxModRev(5)}, "b=4 c=5 of 4"},
		{"", []clientv3.OpOption{all, clientv3.WithMinCreateRev(3), clientv3.WithMaxCreateRev(4)}, "b=4 c=5 of 4"},
		// With any filter, all keys are sorted before the limit applies.
		{"", lowest(clientv3.WithMinModRev(1)), "d=1 of 4, more"},
		{"", lowest(clientv3.WithMaxModRev(9)), "d=1 of 4, more"},
		{"", lowest(clientv3.WithMinCreateRev(1)), "d=1 of 4, more"},
		{"", lowest(clientv3.WithMaxCreateRev(9)), "d=1 of 4, more"},
	} {
		r, err := c.Get(ctx, tt.key, tt.opts...)
		if err != nil {
			t.Errorf("%s: %v", tt.want, err)
		} else {
			if got := keys(r); got != tt.want {
				t.Errorf("Get of %q with %d options returned %s, want %s", tt.key, len(tt.opts), got, tt.want)
			}
			h := r.Header
			if h.Revision != 6 || h.RaftTerm != 3 {
				t.Errorf("%s: the header has revision %d and term %d, want 6 and 3", tt.want, h.Revision, h.RaftTerm)
			}
			if h.ClusterId != 7 || h.MemberId != 1 {
				t.Errorf("%s: the header has cluster %d and member %d, want 7 and 1", tt.want, h.ClusterId, h.MemberId)
			}
		}
		txn, err := c.Txn(ctx).Then(clientv3.OpGet(tt.key, tt.opts...)).Commit()
		if err != nil {
			t.Errorf("%s in a transaction: %v", tt.want, err)
		} else if got := keys((*clientv3.GetResponse)(txn.Responses[0].GetResponseRange())); got != tt.want {
			t.Errorf("%s with %d options in a transaction: %s, want %s", tt.key, len(tt.opts), got, tt.want)
		}
	}
}

// If several clients compact to the same revision concurrently, one succeeds, and the others get etcd's error.
func TestConcurrentCompactions(t *testing.T) {
	n := serve(t)
	n.put(t, "a", "1", "a", "2")
	const clients = 8
	var checked sync.WaitGroup // clients that have passed the first check
	checked.Add(clients)
	n.OnSync = func() { checked.Done(); checked.Wait() }
	c, results := n.dial(t, clientv3.Config{}), make(chan error, clients)
	for range clients {
		go func() {
			_, err := c.Compact(t.Context(), 3)
			results <- err
		}()
	}
	succeeded := 0
	for range clients {
		if err := <-results; err == nil {
			succeeded++
		} else if !errors.Is(err, rpctypes.ErrCompacted) {
			t.Error(err)
		}
	}
	if succeeded != 1 {
		t.Errorf("%d clients have compacted the same revision", succeeded)
	}
}

// Errors have etcd's texts and codes, because clients compare them.
func TestErrors(t *testing.T) {
	n := serve(t)
	c := n.dial(t, clientv3.Config{})
	ctx := t.Context()
	for range 5 { // revisions 2 to 6
		if _, err := c.Put(ctx, "a", ""); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.Compact(ctx, 4); err != nil {
		t.Fatal(err)
	}
	put := func(key string, o ...clientv3.OpOption) clientv3.Op { return clientv3.OpPut(key, "", o...) }
	many := make([]clientv3.Op, defaultTxnOps+1)
	for i := range many {
		many[i] = put(fmt.Sprint(i))
	}
	deep := put("deep")
	for range kv.MaxTxnDepth + 2 {
		deep = clientv3.OpTxn(nil, []clientv3.Op{deep}, nil)
	}
	inside := clientv3.OpTxn(nil, nil, []clientv3.Op{put("b")})
	deleteAll := clientv3.OpDelete("a", clientv3.WithRange("z"))
	old := clientv3.OpGet("a", clientv3.WithRev(3))
	for name, tt := range map[string]struct {
		op   clientv3.Op
		want error
	}{
		"a compacted revision":     {clientv3.OpGet("a", clientv3.WithRev(3)), rpctypes.ErrCompacted},
		"the oldest one":           {clientv3.OpGet("a", clientv3.WithRev(4)), nil},
		"a future one":             {clientv3.OpGet("a", clientv3.WithRev(100_000)), rpctypes.ErrFutureRev},
		"no key":                   {clientv3.OpGet(""), rpctypes.ErrEmptyKey},
		"put no key":               {put(""), rpctypes.ErrEmptyKey},
		"delete no key":            {clientv3.OpDelete(""), rpctypes.ErrEmptyKey},
		"no lease":                 {put("b", clientv3.WithLease(99)), rpctypes.ErrLeaseNotFound},
		"keep no value":            {put("b", clientv3.WithIgnoreValue()), rpctypes.ErrKeyNotFound},
		"keep no lease":            {put("b", clientv3.WithIgnoreLease()), rpctypes.ErrKeyNotFound},
		"keep and set":             {clientv3.OpPut("a", "1", clientv3.WithIgnoreValue()), rpctypes.ErrValueProvided},
		"large":                    {clientv3.OpPut("a", strings.Repeat("v", maxRequest+1)), rpctypes.ErrRequestTooLarge},
		"as large as it goes":      {clientv3.OpPut("a", strings.Repeat("v", maxRequest-20)), nil},
		"put twice":                {clientv3.OpTxn(nil, []clientv3.Op{put("b"), put("b")}, nil), rpctypes.ErrDuplicateKey},
		"put and deleted":          {clientv3.OpTxn(nil, nil, []clientv3.Op{put("b"), deleteAll}), rpctypes.ErrDuplicateKey},
		"deleted and put":          {clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete("b"), put("b")}, nil), rpctypes.ErrDuplicateKey},
		"put inside and deleted":   {clientv3.OpTxn(nil, []clientv3.Op{inside, clientv3.OpDelete("b")}, nil), rpctypes.ErrDuplicateKey},
		"many operations":          {clientv3.OpTxn(nil, many, nil), rpctypes.ErrTooManyOps},
		"as many as there may be":  {clientv3.OpTxn(nil, many[1:], many[1:]), nil},
		"too deep":                 {deep, rpctypes.ErrTooManyOps},
		"a compacted one in a txn": {clientv3.OpTxn(nil, []clientv3.Op{put("b"), old}, nil), rpctypes.ErrCompacted},
		"one that is not read":     {clientv3.OpTxn(nil, nil, []clientv3.Op{old}), nil},
		"the largest limit":        {clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpGet("a", clientv3.WithLimit(math.MaxInt64))}, nil), nil},
	} {
		if _, err := c.Do(ctx, tt.op); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
	if r, err := c.Get(ctx, "b"); err != nil || r.Count != 0 {
		t.Errorf("a transaction that failed has written %v, %v", r, err)
	}
	for revision, want := range map[int64]error{
		-1: rpctypes.ErrCompacted, 4: rpctypes.ErrCompacted, 5: nil, 100_000: rpctypes.ErrFutureRev,
	} {
		if _, err := c.Compact(ctx, revision); !errors.Is(err, want) {
			t.Errorf("compact %d: %v, want %v", revision, err, want)
		}
	}
	n.setLeader(0)
	if _, err := c.Put(ctx, "a", ""); !errors.Is(err, rpctypes.ErrNoLeader) {
		t.Errorf("without a leader: %v", err)
	}
}

func TestTxn(t *testing.T) {
	c := serve(t).dial(t, clientv3.Config{})
	ctx := t.Context()
	lease, err := c.Grant(ctx, 100)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Put(ctx, "a", "1", clientv3.WithLease(lease.ID)); err != nil { // revision 2
		t.Fatal(err)
	}
	is := clientv3.Compare
	for _, tt := range []struct {
		cmp  clientv3.Cmp
		want bool
	}{
		{is(clientv3.Value("a"), "=", "1"), true},
		{is(clientv3.Value("a"), ">", "1"), false},
		{is(clientv3.Value("x"), "!=", "1"), false},
		{is(clientv3.Version("x"), "=", 0), true},
		{is(clientv3.CreateRevision("a"), "<", 3), true},
		{is(clientv3.ModRevision("a"), "!=", 2), false},
		{is(clientv3.LeaseValue("a"), "=", lease.ID), true},
		{is(clientv3.Version("a"), "=", 1).WithPrefix(), true},
		{is(clientv3.Value("x"), "!=", "1").WithPrefix(), false},
		{is(clientv3.Version("x"), "=", 0).WithPrefix(), true},
		{is(clientv3.Version("A"), "=", 0).WithRange("b"), false}, // the range contains a
		{is(clientv3.Version("A"), "=", 0).WithRange("a"), true},
		{is(clientv3.Value("A"), "=", "1").WithRange("b"), true},
	} {
		r, err := c.Txn(ctx).If(tt.cmp).Then(clientv3.OpGet("a")).Commit()
		if err != nil || r.Succeeded != tt.want {
			t.Errorf("the comparison %v returned %v and error %v, want Succeeded to be %t", tt.cmp, r, err, tt.want)
		}
	}
	// A nested transaction sees the state from before the outer one, and the responses have the order of the requests.
	r, err := c.Txn(ctx).If(is(clientv3.Version("a"), "=", 1)).Then(
		clientv3.OpPut("a", "2", clientv3.WithPrevKV(), clientv3.WithIgnoreLease()),
		clientv3.OpTxn([]clientv3.Cmp{is(clientv3.Value("a"), "=", "1")},
			[]clientv3.Op{clientv3.OpPut("b", "3"), clientv3.OpGet("a")}, nil),
		clientv3.OpGet("", clientv3.WithFirstCreate()...),
		clientv3.OpGet("a", clientv3.WithRev(2)),
		clientv3.OpDelete("c", clientv3.WithFromKey(), clientv3.WithPrevKV()),
	).Commit()
	if err != nil {
		t.Fatal(err)
	}
	inside := r.Responses[1].GetResponseTxn()
	all := fmt.Sprintf("%s %v %s %s %s %d at %d",
		r.Responses[0].GetResponsePut().PrevKv.Value,
		inside.Succeeded, inside.Responses[1].GetResponseRange().Kvs[0].Value,
		keys((*clientv3.GetResponse)(r.Responses[2].GetResponseRange())),
		r.Responses[3].GetResponseRange().Kvs[0].Value,
		r.Responses[4].GetResponseDeleteRange().Deleted,
		r.Header.Revision)
	if want := "1 true 2 a=2 of 2, more 1 0 at 3"; all != want {
		t.Errorf("the responses of the nested transaction are %q, want %q", all, want)
	}
	read := clientv3.OpGet("a")
	r, err = c.Txn(ctx).Then(read, clientv3.OpDelete("x"), read, clientv3.OpPut("b", "3"), read).Commit()
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range map[int]int64{0: 3, 2: 3, 4: 4} { // before and after the first change
		if h := r.Responses[i].GetResponseRange().Header; h.Revision != want {
			t.Errorf("operation %d has %v, want revision %d", i, h, want)
		}
	}
	got, err := c.Get(ctx, "a")
	if err != nil || got.Kvs[0].Lease != int64(lease.ID) || got.Kvs[0].Version != 2 {
		t.Errorf("Get returned %v and error %v, want lease %d and version 2", got, err, lease.ID)
	}
	got, err = c.Get(ctx, "a", clientv3.WithKeysOnly())
	if err != nil || got.Kvs[0].Lease != int64(lease.ID) || got.Kvs[0].Version != 2 {
		t.Errorf("Get of only the key returned %v and error %v, want lease %d and version 2", got, err, lease.ID)
	}
	gone, err := c.Delete(ctx, "", clientv3.WithPrefix(), clientv3.WithPrevKV())
	if err != nil {
		t.Fatalf("could not delete all keys: %v", err)
	}
	if gone.Deleted != 2 {
		t.Errorf("Delete removed %d keys, want 2", gone.Deleted)
	}
	if len(gone.PrevKvs) != 2 || string(gone.PrevKvs[1].Value) != "3" {
		t.Errorf("Delete returned the previous entries %v, want two, the second with the value 3", gone.PrevKvs)
	}
}

func TestLeases(t *testing.T) {
	n := serve(t)
	c := n.dial(t, clientv3.Config{})
	ctx := t.Context()
	const year = 366 * 24 * 3600
	for _, tt := range []struct{ asked, got int64 }{{0, 2}, {-5, 2}, {60, 60}, {10 * year, 10 * year}, {maxTTL, 100 * year}} {
		if l, err := c.Grant(ctx, tt.asked); err != nil || l.TTL != tt.got {
			t.Errorf("Grant with TTL %d returned %v and error %v, want TTL %d", tt.asked, l, err, tt.got)
		}
	}
	if _, err := c.Grant(ctx, 1e10); !errors.Is(err, rpctypes.ErrLeaseTTLTooLarge) {
		t.Errorf("Grant with a TTL beyond all bounds returned %v, want %v", err, rpctypes.ErrLeaseTTLTooLarge)
	}
	l, err := c.Grant(ctx, 10)
	if err != nil {
		t.Fatal(err)
	}
	for i := range replica.MaxLeaseKeys + 1 {
		if _, err := c.Put(ctx, fmt.Sprint("k", i), "", clientv3.WithLease(l.ID)); err != nil {
			t.Fatal(err)
		}
	}
	n.pass(4 * time.Second)
	r, err := c.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys())
	if err != nil {
		t.Fatalf("could not get the lease's time to live: %v", err)
	}
	if r.TTL != 5 || r.GrantedTTL != 10 {
		t.Errorf("the lease has %d of %d seconds left, want 5 of 10", r.TTL, r.GrantedTTL)
	}
	if len(r.Keys) != replica.MaxLeaseKeys+1 {
		t.Errorf("the lease has %d keys, want %d", len(r.Keys), replica.MaxLeaseKeys+1)
	}
	if r, err := c.KeepAliveOnce(ctx, l.ID); err != nil || r.TTL != 10 {
		t.Errorf("KeepAliveOnce returned %v and error %v, want TTL 10", r, err)
	}
	n.pass(9 * time.Second)
	if r, err := c.Leases(ctx); err != nil || len(r.Leases) != 4 {
		t.Errorf("Leases returned %v and error %v, want the 4 leases that have not expired", r, err)
	}
	n.pass(2 * time.Second)
	if r, err := c.TimeToLive(ctx, l.ID); err != nil || r.TTL != -1 {
		t.Errorf("TimeToLive of an expired lease returned %v and error %v, want TTL -1", r, err)
	}
	if _, err := c.KeepAliveOnce(ctx, l.ID); !errors.Is(err, rpctypes.ErrLeaseNotFound) { // the client converts a TTL of 0 to this error
		t.Errorf("KeepAliveOnce of an expired lease returned %v, want %v", err, rpctypes.ErrLeaseNotFound)
	}
	for _, id := range []clientv3.LeaseID{l.ID, 0, -1} {
		if _, err := c.Revoke(ctx, id); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			t.Errorf("revoking lease %d, which does not exist: %v", id, err)
		}
	}
	if r, err := c.Get(ctx, "k", clientv3.WithPrefix(), clientv3.WithCountOnly()); err != nil || r.Count != 0 {
		t.Errorf("keys of a lease that is over: %v, %v", r, err)
	}
}

// The locks and elections of etcd's client need many features: lease renewal, sorted ranges in transactions, and
// watches that start at the revision of a response.
func TestLocks(t *testing.T) {
	n := serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	session := func() *concurrency.Session {
		s, err := concurrency.NewSession(n.dial(t, clientv3.Config{}), concurrency.WithTTL(60))
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	one, two := session(), session()
	first, second := concurrency.NewMutex(one, "lock"), concurrency.NewMutex(two, "lock")
	if err := first.Lock(ctx); err != nil {
		t.Fatal(err)
	}
	if err := second.TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
		t.Errorf("TryLock of a held lock returned %v, want %v", err, concurrency.ErrLocked)
	}
	got := make(chan error, 1)
	go func() { got <- second.Lock(ctx) }()
	if err := one.Close(); err != nil { // revokes its lease, and so releases the lock
		t.Fatal(err)
	}
	if err := <-got; err != nil {
		t.Fatal(err)
	}
	e := concurrency.NewElection(two, "office")
	if err := e.Campaign(ctx, "me"); err != nil {
		t.Fatal(err)
	}
	if r, err := e.Leader(ctx); err != nil || string(r.Kvs[0].Value) != "me" {
		t.Errorf("Leader returned %v and error %v, want the value %q", r, err, "me")
	}
	if _, err := concurrency.NewSTM(n.dial(t, clientv3.Config{}), func(s concurrency.STM) error {
		s.Put("sum", s.Get("sum")+"1")
		return nil
	}); err != nil {
		t.Errorf("could not run an STM transaction: %v", err)
	}
}

// Each declared error has one of etcd's, except those that etcd's API cannot return.
func TestErrorsAreTranslated(t *testing.T) {
	never := []error{
		errs.Internal, errs.Canceled, errs.NoCluster, errs.KeyNotFound, errs.MemberUnreachable,
		errs.IdempotencyMismatch, errs.IdempotencyExpired, errs.TooManyIdempotencyKeys,
		errs.TokenExists, errs.TokenNotFound, errs.TooManyTokens, errs.HostNotAllowed, errs.CrossOrigin,
		errs.PathNotFound, errs.AmbiguousPath, errs.MethodNotAllowed, errs.Incomplete, errs.Unprotected,
		errs.NotAwaitingRestore, errs.RestoreSuperseded,
	}
	n := newTestNode()
	n.start(t)
	ctx := withJSONCall(httptest.NewRequest(http.MethodPost, "/v3/kv/put", http.NoBody))
	for _, err := range errs.All() {
		if code := status.Code(n.server.core.fail(ctx, err)); code == codes.Unknown != slices.Contains(never, err) {
			t.Errorf("%v is returned as %v", err, code)
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	if err := n.server.core.fail(ctx, errors.New("broken pipe")); status.Code(err) != codes.Canceled {
		t.Errorf("an error after the client has left is logged as unexpected: %v", err)
	}
}

// Connections without calls of known clients are closed to make room for others.
func TestIdleConnectionsMakeRoom(t *testing.T) {
	n := serve(t)
	n.server.core.limits.DefaultTimeout = time.Hour // for bodies
	addr := strings.TrimPrefix(n.url, "http://")
	settings := "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	for _, x := range []struct{ name, sent, response string }{
		{"HTTP/2", conns.HTTP2Preface + settings, settings},
		{
			"unfinished body", "POST /v3/cluster/member/list HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n",
			"HTTP/1.1 100 Continue\r\n\r\n",
		},
	} {
		for range 150 { // more than the listener accepts
			c, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			c.SetDeadline(time.Now().Add(20 * time.Second)) // turns a hang into a failure
			if _, err := io.WriteString(c, x.sent); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(c, make([]byte, len(x.response))); err != nil {
				t.Fatalf("%s: the server did not respond: %v", x.name, err)
			}
		}
	}
}

// errorOf returns the error of a call.
func errorOf[T any](_ T, err error) error { return err }

// A member that cannot confirm that it is up to date answers only serializable reads.
func TestReadsAreLinearizable(t *testing.T) {
	n := newTestNode()
	n.Unconfirmed = rpctypes.ErrGRPCCorrupt // any error that the client does not retry
	n.start(t)
	c, ctx := n.dial(t, clientv3.Config{}), t.Context()
	for name, err := range map[string]error{
		"range":               errorOf(c.Get(ctx, "a")),
		"range at a revision": errorOf(c.Get(ctx, "a", clientv3.WithRev(2))),
		"transaction":         errorOf(c.Txn(ctx).Then(clientv3.OpGet("a")).Commit()),
		"compaction":          errorOf(c.Compact(ctx, 2)),
		"lease":               errorOf(c.TimeToLive(ctx, 1)),
		"all leases":          errorOf(c.Leases(ctx)),
	} {
		if !errors.Is(rpctypes.Error(err), rpctypes.ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := c.Get(ctx, "a", clientv3.WithSerializable()); err != nil {
		t.Errorf("serializable range: %v", err)
	}
}

func TestLargeRangeReleasesMemory(t *testing.T) {
	n := serve(t)
	for i := range smallRange + 1 {
		n.put(t, fmt.Sprint(i), "")
	}
	r, err := n.server.services.kv.Range(directCall(t), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if used := n.server.core.limits.Memory.Responses.Used(); err != nil || len(r.Kvs) != smallRange+1 || used != 0 {
		t.Errorf("%d keys, %v; %d bytes are still reserved", len(r.GetKvs()), err, used)
	}
}

// A range in a transaction is filtered before it is limited, and has the revision before later operations.
func TestRangeInTxn(t *testing.T) {
	n := serve(t)
	n.put(t, "a", "2", "b", "3", "c", "4")
	get := clientv3.OpGet("a", clientv3.WithFromKey(), clientv3.WithMinModRev(4), clientv3.WithLimit(1))
	r, err := n.dial(t, clientv3.Config{}).Txn(t.Context()).Then(get, clientv3.OpDelete("a")).Commit()
	if err != nil {
		t.Fatal(err)
	}
	got := r.Responses[0].GetResponseRange()
	if len(got.Kvs) != 1 || string(got.Kvs[0].Key) != "c" || got.Header.Revision != 4 {
		t.Errorf("got %v, want key c at revision 4", got)
	}
}
