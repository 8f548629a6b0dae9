package etcdapi

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// growingStore is a store without raft, and the context for calling etcd's API on it.
type growingStore struct {
	*testNode
	ctx context.Context
}

// BenchmarkGrowth compares the cost of each operation in stores of size N and 8 N. The metric "growth" is the ratio. It
// should be close to 1, because no operation touches more in the larger store. docs/reference/performance.md lists the
// exceptions.
func BenchmarkGrowth(b *testing.B) {
	for _, dimension := range growthDimensions {
		for _, op := range growthOperations {
			var small float64 // nanoseconds per operation
			for _, size := range []int{dimension.size, 8 * dimension.size} {
				b.Run(dimension.name+"/"+op.name+"/"+strconv.Itoa(size), func(b *testing.B) {
					s := newGrowingStore(b, size, dimension.add)
					run := func(i int) {
						if err := op.run(s, i); err != nil {
							b.Fatal(err)
						}
					}
					for i := range warmUps {
						run(i)
					}
					b.ReportAllocs()
					for i := warmUps; b.Loop(); i++ {
						run(i)
					}
					cost := float64(b.Elapsed()) / float64(b.N)
					if size == dimension.size {
						small = cost
					} else if small > 0 {
						b.ReportMetric(cost/small, "growth")
					}
				})
			}
		}
	}
}

// growthDimensions are the ways in which a store grows. add returns the command that adds one more.
var growthDimensions = []struct {
	name string
	size int
	add  func(i int) kv.Command
}{
	{"keys", 10_000, func(i int) kv.Command { return growthPut(fmt.Sprint("other/", i), 0) }},
	{"leases", 10_000, func(i int) kv.Command { return kv.Command{Op: kv.OpGrant, Lease: int64(100 + i), TTL: time.Hour} }},
	{"keys_per_lease", 10_000, func(i int) kv.Command { return growthPut(fmt.Sprint("other/", i), growthLease) }},
	{"tokens", 1_000, func(i int) kv.Command { return createTenant(strconv.Itoa(i)) }},
	{"history", 10_000, func(i int) kv.Command { return growthPut(fmt.Sprint("other/", i%100), 0) }},
}

// growthOperations leave the size of the store as it is, except for its history.
var growthOperations = []struct {
	name string
	run  func(s *growingStore, i int) error
}{
	{"put", func(s *growingStore, _ int) error { return s.apply(growthPut("app/0", 0)) }},
	{"put_with_lease", func(s *growingStore, _ int) error { return s.apply(growthPut("app/0", growthLease)) }},
	{"put_with_quota", func(s *growingStore, _ int) error {
		token, _ := s.Token("app")
		put := growthPut("app/0", 0)
		put.By = token.Principal
		return s.apply(put)
	}},
	{"create_and_delete", func(s *growingStore, _ int) error {
		return s.apply(growthPut("app/new", 0), kv.Command{Op: kv.OpDelete, Key: "app/new"})
	}},
	{"txn_with_get", func(s *growingStore, _ int) error {
		get := kv.TxnOp{Op: kv.OpGet, Span: record.SingleKey("app/0")}
		return s.apply(txnCommand(get, kv.TxnOp{Op: kv.OpPut, Key: "app/0"}))
	}},
	{"grant_and_revoke", func(s *growingStore, _ int) error {
		return s.apply(kv.Command{Op: kv.OpGrant, Lease: 2, TTL: time.Hour}, kv.Command{Op: kv.OpRevoke, Lease: 2})
	}},
	{"renew", func(s *growingStore, _ int) error { return s.apply(kv.Command{Op: kv.OpKeepAlive, Lease: growthLease}) }},
	{"advance_clock", func(s *growingStore, _ int) error {
		s.AdvanceClock(0)
		return nil
	}},
	{"create_and_delete_token", func(s *growingStore, i int) error {
		create := createTenant(fmt.Sprint("new", i))
		return s.apply(create, kv.Command{Op: kv.OpDeleteToken, Key: create.Token.Name})
	}},
	{"update_token", func(s *growingStore, i int) error {
		return s.apply(kv.Command{Op: kv.OpUpdateToken, Key: "app", Update: &kv.Update{MaxKeys: new(int64(100 + i))}})
	}},
	{"get", func(s *growingStore, _ int) error {
		return errorOf(s.server.services.kv.Range(s.ctx, &pb.RangeRequest{Key: []byte("app/0")}))
	}},
	{"list", func(s *growingStore, _ int) error {
		return errorOf(s.server.services.kv.Range(s.ctx, &pb.RangeRequest{Key: []byte("app/"), RangeEnd: []byte("app0")}))
	}},
	{"first_page", func(s *growingStore, _ int) error {
		return errorOf(s.server.services.kv.Range(s.ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Limit: 5}))
	}},
	{"get_old_revision", func(s *growingStore, _ int) error {
		return errorOf(s.server.services.kv.Range(s.ctx, &pb.RangeRequest{Key: []byte("app/0"), Revision: 5}))
	}},
	{"resume_watch", func(s *growingStore, _ int) error {
		expand := func(history.Event, int) (next, prev bool) { return true, false }
		s.Changes().Scan(2, []record.Span{record.SingleKey("app/0")}, expand, func(history.Event) bool { return true })
		return nil
	}},
	{"time_to_live", func(s *growingStore, _ int) error {
		defer s.server.core.memory.releaseResults(s.ctx)
		return errorOf(s.server.services.lease.LeaseTimeToLive(s.ctx, &pb.LeaseTimeToLiveRequest{ID: growthLease}))
	}},
}

const (
	growthLease = 1  // its ID
	warmUps     = 10 // runs before the measurement, because the first searches of the history build its index
)

func growthPut(key string, lease int64) kv.Command {
	return kv.Command{Op: kv.OpPut, Key: key, Value: make([]byte, 128), Lease: lease}
}

// createTenant returns the command that creates a token with a quota for the prefix NAME/.
func createTenant(name string) kv.Command {
	rights := kv.Rights{Grants: []kv.Grant{{Prefix: name + "/", Write: true}}}
	return kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: name, Rights: rights, Limits: kv.Limits{Keys: 100}}}
}

// newGrowingStore returns a store with a lease, a token, ten keys below app/, and the results of size calls to add.
func newGrowingStore(b *testing.B, size int, add func(int) kv.Command) *growingStore {
	s := &growingStore{testNode: serve(b), ctx: directCall(b)}
	callOf(s.ctx).Authorization = []string{"Bearer " + s.token(b, "admin", kv.AllRights)}
	limits := history.DefaultLimits
	limits.Recent = 256 << 10 // so that most of the history is in the archive, as in a store that has run for a while
	commands := []kv.Command{
		{Op: kv.OpLimitHistory, Limits: &limits},
		{Op: kv.OpGrant, Lease: growthLease, TTL: time.Hour},
		createTenant("app"),
	}
	for i := range 10 {
		commands = append(commands, growthPut(fmt.Sprint("app/", i), 0))
	}
	for i := range size {
		commands = append(commands, add(i))
	}
	for _, c := range commands {
		if err := s.apply(c); err != nil {
			b.Fatal(err)
		}
	}
	for unstarted := true; unstarted; unstarted, _ = s.State.Pending() {
		s.AdvanceClock(time.Millisecond)
	}
	return s
}

func (s *growingStore) apply(commands ...kv.Command) error {
	for i, r := range s.Apply(commands...) {
		if r.Refused != kv.NotRefused {
			return fmt.Errorf("%+v was refused for the reason %d", commands[i], r.Refused)
		}
	}
	return nil
}
