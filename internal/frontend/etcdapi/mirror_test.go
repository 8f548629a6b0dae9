package etcdapi

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pontoon/internal/testing/effort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/cli/mirror"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/poll"
)

// These tests also cover package mirror, which needs two servers. tests/etcd/programs runs it with etcd.

// mirrorTarget is a node of another cluster.
type mirrorTarget struct {
	*testNode
	oneByOne bool                       // like etcd, it has no Apply and ignores IfRevision
	before   func(*kv.Command) error    // called before each transaction, if not nil; an error rejects it
	onRead   func(frontend.ReadOptions) // called before each read, if not nil
	txns     atomic.Int64
	renewals atomic.Int64
	failures int64 // number of renewals that time out
}

func (n *mirrorTarget) Raft() (cluster, term uint64) { return 8, 1 }

func (n *mirrorTarget) Renew(ctx context.Context, renewals []*frontend.Renewal) {
	for _, r := range renewals {
		r.Result, r.Err = n.Propose(ctx, r.Command)
	}
}

func (n *mirrorTarget) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	if c.IfRevision == 0 && c.Op != kv.OpKeepAlive && c.Op != kv.OpCompact {
		return kv.Result{}, fmt.Errorf("%w: op %d has no condition", errs.BadRequest, c.Op)
	} else if n.oneByOne {
		c.IfRevision = 0
	}
	switch {
	case n.oneByOne && c.Op == kv.OpTxn && c.Txn.SeparateRevisions:
		return kv.Result{}, errs.Unsupported
	case c.Op == kv.OpKeepAlive:
		if n.renewals.Add(1) <= n.failures {
			return kv.Result{}, errs.CommitTimeout
		}
	case c.Op == kv.OpTxn:
		if n.txns.Add(1); n.before != nil {
			if err := n.before(c); err != nil {
				return kv.Result{}, err
			}
		}
	}
	return n.testNode.Propose(ctx, c)
}

func (n *mirrorTarget) Read(ctx context.Context, o frontend.ReadOptions, whole bool, f func(*kv.View) error) error {
	if n.onRead != nil {
		n.onRead(o)
	}
	return n.testNode.Read(ctx, o, whole, f)
}

// mirrorTest has two empty clusters.
type mirrorTest struct {
	*testing.T
	source   *testNode
	target   *mirrorTarget
	options  mirror.Options
	progress strings.Builder
}

func newMirrorTest(t *testing.T, oneByOne bool) *mirrorTest {
	m := &mirrorTest{T: t, source: serve(t), target: &mirrorTarget{testNode: newTestNode(), oneByOne: oneByOne}}
	m.target.startAs(t, m.target)
	m.options = mirror.Options{Progress: &m.progress, Tick: time.Millisecond}
	m.options.Source.Timeout, m.options.Target.Timeout = time.Minute, time.Minute
	m.options.Source.Addresses = []string{strings.TrimPrefix(m.source.url, "http://")}
	m.options.Target.Addresses = []string{strings.TrimPrefix(m.target.url, "http://")}
	return m
}

func withBothTargets(t *testing.T, test func(*mirrorTest)) {
	for name, oneByOne := range map[string]bool{"etcd": true, "Pontoon": false} {
		t.Run(name, func(t *testing.T) { test(newMirrorTest(t, oneByOne)) })
	}
}

// start starts the mirror. finish does what Ctrl-C does, and returns the result.
func (m *mirrorTest) start() (finish func() error) {
	stop, result := make(chan struct{}), make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(m.Context(), time.Minute)
		defer cancel()
		_, err := mirror.Run(ctx, stop, m.options)
		result <- err
	}()
	return func() error {
		close(stop)
		return <-result
	}
}

func (m *mirrorTest) run() error { return m.start()() }

// do changes a cluster.
func (m *mirrorTest) do(n *testNode, commands ...kv.Command) {
	for _, c := range commands {
		if _, err := n.Propose(m.Context(), &c); err != nil {
			m.Error(err)
		}
	}
}

// both changes both clusters, as if the change had been made before the snapshot.
func (m *mirrorTest) both(commands ...kv.Command) {
	m.do(m.source, commands...)
	m.do(m.target.testNode, commands...)
}

// wantEqual checks that the mirror has succeeded, and that both clusters have the same history and leases.
func (m *mirrorTest) wantEqual(err error) {
	m.Helper()
	if err != nil {
		m.Fatalf("%v\n%s", err, &m.progress)
	}
	content := func(n *testNode) (all []any) {
		s := n.Clone()
		h := s.History()
		h.Events(h.Compacted()+1, func(e kv.Event) bool {
			e.Entry.Expires, e.Prev.Expires = 0, 0
			all = append(all, e)
			return true
		})
		s.AscendLeases(1, 0, func(l kv.Lease, _ []string) bool {
			all = append(all, l.ID, l.TTL.Round(time.Second))
			return true
		})
		return append(all, h.Revision())
	}
	if want, got := content(m.source), content(m.target.testNode); !reflect.DeepEqual(got, want) {
		m.Errorf("the target has\n%.2000s\nwant\n%.2000s", fmt.Sprint(got), fmt.Sprint(want))
	}
}

func putCommand(key, value string, lease int64) kv.Command {
	return kv.Command{Op: kv.OpPut, Key: key, Value: []byte(value), Lease: lease}
}

func grantCommand(id int64, ttl time.Duration) kv.Command {
	return kv.Command{Op: kv.OpGrant, Lease: id, TTL: ttl}
}

func txnCommand(ops ...kv.TxnOp) kv.Command { return kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: ops}} }

func TestMirror(t *testing.T) {
	effort.SkipIfShort(t)
	withBothTargets(t, func(m *mirrorTest) {
		seed := rand.Uint64()
		m.Log("seed", seed)
		r, lease := rand.New(rand.NewPCG(seed, 0)), int64(1)
		change := func() {
			for i := range 200 {
				key := fmt.Sprint(r.IntN(30))
				if i%20 == 0 {
					lease++
					m.do(m.source, grantCommand(lease, time.Duration(lease)*time.Minute))
				}
				m.do(m.source, pick(r,
					putCommand(key, fmt.Sprint(i), 0), putCommand(key, "", lease),
					kv.Command{Op: kv.OpDeleteRange, Span: kv.Prefix(key)},
					kv.Command{Op: kv.OpRevoke, Lease: 1 + r.Int64N(lease)},
					txnCommand(kv.TxnOp{Op: kv.OpPut, Key: key}, kv.TxnOp{Op: kv.OpPut, Key: key + "\x00"})))
			}
		}
		change()
		m.wantEqual(m.run())
		change()
		m.wantEqual(m.run()) // it continues
		if !m.target.oneByOne && m.target.txns.Load() > m.source.Changes().Revision()/2 {
			m.Errorf("%d requests for %d revisions", m.target.txns.Load(), m.source.Changes().Revision())
		}
	})
}

func TestMirrorLeases(t *testing.T) {
	effort.SkipIfShort(t)
	m := newMirrorTest(t, false)
	m.both(grantCommand(1, time.Second), grantCommand(2, time.Hour))
	m.do(m.source,
		kv.Command{Op: kv.OpRevoke, Lease: 2},  // this creates no revision
		grantCommand(3, 2600*time.Millisecond)) // neither does this
	finish := m.start()
	poll.Until(t, "the second renewal of the short lease", func() bool { return m.target.renewals.Load() > 2 })
	m.wantEqual(finish())

	m.do(m.source, kv.Command{Op: kv.OpKeepAlive, Lease: 3, TTL: time.Minute})
	if err := m.run(); err != nil || strings.Count(m.progress.String(), "have a different TTL") != 1 {
		t.Errorf("after a TTL has changed: %v\n%s", err, &m.progress)
	}
}

// The mirror runs until it is stopped, even if the source is idle. In the meantime, it revokes leases that have ended.
func TestMirrorKeepsRunning(t *testing.T) {
	m := newMirrorTest(t, false)
	m.options.Tick = 100 * time.Microsecond
	m.do(m.target.testNode, grantCommand(1, time.Hour))
	var reads atomic.Int64 // the mirror reads the target's revision once per interval
	m.target.onRead = func(frontend.ReadOptions) { reads.Add(1) }
	finish := m.start()
	poll.Until(t, "the lease ends", func() bool { return m.target.Clone().Leases() == 0 })
	poll.Until(t, "the mirror has been idle for 100 intervals", func() bool { return reads.Load() > 100 })
	m.source.put(t, "a", "")
	poll.Until(t, "a later change is copied", func() bool { return m.target.txns.Load() > 0 })
	m.wantEqual(finish())
}

// If a page of keys is too large for a response, the comparison uses smaller pages.
func TestMirrorShrinksPages(t *testing.T) {
	m := newMirrorTest(t, false)
	m.source.server.limits.Memory.Responses.Limit = 2 // a response may have 4 keys of one byte
	for i := range 10 {
		m.both(putCommand(fmt.Sprint(i), "", 0))
	}
	m.wantEqual(m.run())
}

// If renewals fail, keys may expire in the target. The mirror warns once, and keeps trying.
func TestMirrorReportsFailedRenewals(t *testing.T) {
	m := newMirrorTest(t, false)
	m.both(grantCommand(1, time.Hour))
	m.target.failures = 3
	finish := m.start()
	poll.Until(t, "a successful renewal", func() bool { return m.target.renewals.Load() > m.target.failures })
	m.wantEqual(finish())
	if n := strings.Count(m.progress.String(), "could not renew"); n != 1 {
		t.Errorf("%d warnings, want 1:\n%s", n, &m.progress)
	}
}

// A request that has timed out takes effect at most once, whenever it arrives.
func TestMirrorRetries(t *testing.T) {
	effort.SkipIfShort(t)
	for _, arrival := range []string{"immediately", "before the retry", "after the deletion", "after the end"} {
		for _, failed := range []int64{1, 2, 3, 4, 5} { // Pontoon may get only one request, so the others go to etcd
			m := newMirrorTest(t, failed > 1)
			var late atomic.Pointer[kv.Command]
			var readsPast atomic.Bool // the request reads at the previous revision, so etcd rejects it after a compaction
			m.target.onRead = func(o frontend.ReadOptions) { readsPast.CompareAndSwap(false, o.Revision == failed) }
			arrive := func(when string) {
				if when == arrival && (!readsPast.Load() || m.target.Changes().Oldest() <= failed) {
					m.do(m.target.testNode, *late.Load())
				}
			}
			m.target.before = func(c *kv.Command) error {
				switch m.target.txns.Load() {
				case failed:
					late.Store(c)
					arrive("immediately")
					return errs.CommitTimeout
				case failed + 1:
					arrive("before the retry")
				case failed + 4:
					arrive("after the deletion")
				}
				return nil
			}
			m.do(m.source, putCommand("b", "", 0), putCommand("a", "1", 0), putCommand("a", "2", 0),
				kv.Command{Op: kv.OpDelete, Key: "a"}, putCommand("a", "3", 0))
			err := m.run()
			if failed == 2 || failed == 5 { // etcd is compacted only for a request that creates a key
				m.both(kv.Command{Op: kv.OpDelete, Key: "a"})
				m.do(m.source, kv.Command{Op: kv.OpCompact, Revision: failed + 1})
			}
			arrive("after the end")
			m.wantEqual(err)
		}
	}
}

// A lease ends in the source during the final comparison.
func TestMirrorLateChange(t *testing.T) {
	m := newMirrorTest(t, false)
	m.do(m.source, grantCommand(1, time.Hour), putCommand("a", "", 1), putCommand("b", "", 0))
	m.target.onRead = func(o frontend.ReadOptions) {
		if o.Revision == 3 {
			m.do(m.source, putCommand("b", "late", 0), kv.Command{Op: kv.OpRevoke, Lease: 1})
		}
	}
	m.wantEqual(m.run())
}

// A key expires during every comparison. The mirror must finish before all of them have expired.
func TestMirrorWhileKeysExpire(t *testing.T) {
	m := newMirrorTest(t, false)
	for id := int64(1); id <= 10; id++ {
		m.both(grantCommand(id, time.Hour), putCommand(fmt.Sprint(id), "", id))
	}
	var expired atomic.Int64
	m.target.onRead = func(o frontend.ReadOptions) {
		if o.Revision != 0 {
			m.do(m.source, kv.Command{Op: kv.OpRevoke, Lease: expired.Add(1)})
		}
	}
	if err := m.run(); err != nil || expired.Load() != 2 || m.target.txns.Load() != 2 {
		t.Errorf("%v after %d comparisons and %d writes, want 2 of each", err, expired.Load(), m.target.txns.Load())
	}
}

func TestApplyRevisionsRejects(t *testing.T) {
	n := serve(t)
	n.put(t, "a/1", "large")
	n.token(t, "admin", kv.AllRights)
	token := n.token(t, "app", kv.Rights{Grants: []kv.Grant{{Prefix: "a/", Write: true}}})
	conn := n.dial(t, clientv3.Config{Username: "app", Password: token}).ActiveConnection()
	for op, want := range map[string]codes.Code{
		`request_put {key: "a/2"}`:                                       codes.OK,
		`request_put {key: "b"}`:                                         codes.PermissionDenied,
		`request_put {key: "a/1" ignore_value: true}`:                    codes.InvalidArgument,
		`request_put {key: "a/1" ignore_lease: true}`:                    codes.InvalidArgument,
		`request_put {key: "a/1" prev_kv: true}`:                         codes.InvalidArgument,
		`request_range {key: "a/1" revision: 2}`:                         codes.InvalidArgument,
		`request_txn {failure {request_range {key: "a/1" revision: 2}}}`: codes.InvalidArgument,
	} {
		r := parse[pb.TxnRequest](t, nested("success {"+op+"}"))
		if err := conn.Invoke(t.Context(), "/pontoon.Mirror/Apply", r, &pb.TxnResponse{}); status.Code(err) != want {
			t.Errorf("%s: %v, want %v", op, err, want)
		}
	}
	r := parse[pb.TxnRequest](t, `failure {request_put {key: "a/2"}}`)
	if err := conn.Invoke(t.Context(), "/pontoon.Mirror/Apply", r, &pb.TxnResponse{}); err == nil {
		t.Error("a request with an else branch succeeded")
	}
}

// A call with many revisions reserves memory for its result, and releases it when it ends.
func TestApplyRevisionsReleasesMemory(t *testing.T) {
	n := serve(t)
	conn := n.dial(t, clientv3.Config{}).ActiveConnection()
	r := parse[pb.TxnRequest](t, strings.Repeat(`success {request_put {key: "a"}} `, defaultTxnTotal/2))
	err := conn.Invoke(t.Context(), "/pontoon.Mirror/Apply", r, &pb.TxnResponse{})
	if used := n.server.limits.Memory.Results.Used(); err != nil || used != 0 {
		t.Errorf("%v; %d bytes are still reserved", err, used)
	}
}

func TestMirrorConnections(t *testing.T) {
	m := newMirrorTest(t, false)
	m.source.put(t, "a", "1")
	o := &m.options
	o.Source.User, o.Source.Password = "admin", m.source.token(t, "admin", kv.AllRights)
	o.Target.Token = m.target.token(t, "admin", kv.AllRights)
	for _, e := range []*mirror.Endpoint{&o.Source, &o.Target} {
		e.Addresses = append([]string{"127.0.0.1:0"}, e.Addresses...) // a member that is down
	}
	finish := m.start()
	poll.Until(t, "the first write", func() bool { return m.target.txns.Load() > 0 })
	m.wantEqual(finish())
}

// In etcd, a login expires after a few minutes. The mirror then logs in again.
func TestMirrorLoginExpires(t *testing.T) {
	m := newMirrorTest(t, false)
	m.options.Target.User, m.options.Target.Password = "admin", m.target.token(t, "admin", kv.AllRights)
	m.target.before = func(*kv.Command) error {
		if m.target.txns.Load() == 1 {
			return errs.Unauthenticated
		}
		return nil
	}
	m.source.put(t, "a", "1")
	finish := m.start()
	poll.Until(t, "the second attempt", func() bool { return m.target.txns.Load() > 1 })
	m.wantEqual(finish())
}

func TestMirrorErrors(t *testing.T) {
	effort.SkipIfShort(t)
	for want, prepare := range map[string]func(*mirrorTest){
		`"x" exists only in the source`: func(m *mirrorTest) { m.source.put(m.T, "x", ""); m.target.put(m.T, "y", "") },
		`"x" exists only in the target`: func(m *mirrorTest) { m.source.put(m.T, "y", ""); m.target.put(m.T, "x", "") },
		`"x" has different values`:      func(m *mirrorTest) { m.source.put(m.T, "x", "1"); m.target.put(m.T, "x", "2") },
		`"x" has different revisions`: func(m *mirrorTest) {
			m.source.put(m.T, "x", "", "y", "")
			m.target.put(m.T, "y", "", "x", "")
		},
		`"y" exists only in the target`: func(m *mirrorTest) {
			m.source.put(m.T, "x", "")
			m.do(m.target.testNode, txnCommand(kv.TxnOp{Op: kv.OpPut, Key: "x"}, kv.TxnOp{Op: kv.OpPut, Key: "y"}))
		},
		`"x" has different values; another client`: func(m *mirrorTest) { // only the final comparison can detect this
			m.source.put(m.T, "x", "1")
			m.target.before = func(c *kv.Command) error { c.Txn.Then[0].Value = nil; return nil }
		},
		"became revision": func(m *mirrorTest) {
			m.target.oneByOne = true
			m.source.put(m.T, "x", "")
			m.target.before = func(*kv.Command) error { m.target.put(m.T, "y", ""); return nil }
		},
		"ahead of the source": func(m *mirrorTest) {
			var written atomic.Bool
			m.target.onRead = func(o frontend.ReadOptions) {
				if o.Revision != 0 && !written.Swap(true) {
					m.target.put(m.T, "x", "")
				}
			}
		},
		"suspend compaction": func(m *mirrorTest) {
			m.source.put(m.T, "x", "1", "x", "2")
			m.do(m.source, kv.Command{Op: kv.OpCompact, Revision: 103})
		},
		"sent revision 1001 instead of 103": func(m *mirrorTest) {
			m.source.put(m.T, "x", "")
			m.target.before = func(*kv.Command) error {
				m.do(m.source, kv.Command{Op: kv.OpBumpRevision, Revision: 1000}, putCommand("y", "", 0))
				return nil
			}
		},
		"deletes and creates key": func(m *mirrorTest) {
			m.do(m.source, txnCommand(kv.TxnOp{Op: kv.OpDeleteRange}, kv.TxnOp{Op: kv.OpPut, Key: "1"}))
		},
		"give the target more space": func(m *mirrorTest) {
			m.source.put(m.T, "x", "")
			m.target.before = func(*kv.Command) error { return errs.MemoryLow }
		},
		"belong to different clusters": func(m *mirrorTest) {
			m.options.Target.Addresses = append(m.options.Target.Addresses, m.options.Source.Addresses...)
		},
		"check the scheme":                   func(m *mirrorTest) { m.options.Source.TLS = &tls.Config{} },
		"the same cluster ID":                func(m *mirrorTest) { m.options.Target = m.options.Source },
		"use credentials":                    func(m *mirrorTest) { m.target.token(m.T, "admin", kv.AllRights) },
		"check that the members are running": func(m *mirrorTest) { m.options.Source.Addresses[0] = "127.0.0.1:0" },
		"stopped before anything was copied": func(m *mirrorTest) { m.options.Target.Addresses[0] = "127.0.0.1:0" },
	} {
		t.Run(want, func(t *testing.T) {
			m := newMirrorTest(t, false)
			for i := range 100 { // so that differences are not on the first page
				m.both(putCommand(fmt.Sprint(i), "", 0))
			}
			prepare(m)
			if err := m.run(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v\n%s", err, &m.progress)
			}
		})
	}
}
