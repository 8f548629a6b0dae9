package quota

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/host"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
)

var (
	put      = &kv.Command{Op: kv.OpPut, Key: "k"}
	deletion = &kv.Command{Op: kv.OpDelete, Key: "k"}
)

// Commands that add data are rejected first. Those that free space are accepted for as long as that is safe.
func TestCheck(t *testing.T) {
	once := &kv.IdempotencyKey{Key: "once"}
	for _, tt := range []struct {
		name    string
		command kv.Command
		grows   bool // it adds data
	}{
		{"a put", *put, true},
		{"a new lease", kv.Command{Op: kv.OpGrant, TTL: time.Second}, true},
		{"a transaction with a put", txn(kv.Txn{Then: []kv.TxnOp{{Op: kv.OpDeleteRange}, {Op: kv.OpPut, Key: "k"}}}), true},
		{"a transaction with a conditional put", txn(kv.Txn{Else: []kv.TxnOp{{Op: kv.OpPut, Key: "k"}}}), true},
		{"a delete with an idempotency key", kv.Command{Op: kv.OpDelete, Key: "k", IdempotencyKey: once}, true},
		{"a delete", *deletion, false},
		{"a delete of a range", kv.Command{Op: kv.OpDeleteRange}, false},
		{"a transaction with a delete", txn(kv.Txn{Then: []kv.TxnOp{{Op: kv.OpGet}, {Op: kv.OpDeleteRange}}}), false},
		{"a revocation of a lease", kv.Command{Op: kv.OpRevoke, Lease: 1}, false},
		{"a keep-alive of a lease", kv.Command{Op: kv.OpKeepAlive, Lease: 1}, false},
	} {
		for _, at := range []struct {
			name             string
			free, data, heap int64
			adding, freeing  error // for commands that add data, and for those that do not
		}{
			{"enough space", 100, 100, 100, nil, nil},
			{"low disk", 99, 100, 100, errs.DiskLow, nil},
			{"half of the reserve", 50, 100, 100, errs.DiskLow, nil},
			{"full disk", 49, 100, 100, errs.DiskLow, nil},
			{"too much data", 100, 101, 0, errs.MemoryLow, nil},
			{"too large a heap", 100, 0, 101, errs.MemoryLow, nil},
		} {
			r := Monitor{DiskReserve: 100, Memory: 134}
			r.SetMaxData(100)
			r.SetDisk(at.free)
			r.SetData(at.data)
			r.heap.Store(at.heap)
			if r.Full() != (at.adding != nil) {
				t.Errorf("%s: full: %v", at.name, r.Full())
			}
			want := at.freeing
			if tt.grows {
				want = at.adding
			}
			if err := r.Check(&tt.command); !errors.Is(err, want) || (err == nil) != (want == nil) {
				t.Errorf("%s, %s: %v, want %v", at.name, tt.name, err, want)
			}
		}
	}
	if err := new(Monitor).Check(put); err != nil {
		t.Errorf("without limits: %v", err)
	}
}

// The error tells a client whether another member would accept the command. Renewals never fail for local reasons.
func TestOnlyAFullClusterSaysSo(t *testing.T) {
	renewal := &kv.Command{Op: kv.OpKeepAlive, Lease: 1, IdempotencyKey: &kv.IdempotencyKey{Key: "once"}}
	for _, tt := range []struct {
		name         string
		free, heap   int64
		cluster      Cluster
		put, renewal error
		full         bool
	}{
		{"enough space", 100, 0, Cluster{OthersHaveSpace: true}, nil, nil, false},
		{"this disk is low", 99, 0, Cluster{OthersHaveSpace: true}, errs.MemberFull, nil, false},
		{"this disk is full", 0, 0, Cluster{OthersHaveSpace: true}, errs.MemberFull, nil, false},
		{"this heap is too large", 100, 101, Cluster{OthersHaveSpace: true}, errs.MemberFull, nil, false},
		{"the majority needs this disk", 99, 0, Cluster{}, errs.DiskLow, errs.DiskLow, true},
		{"the other disks are low", 100, 0, Cluster{Shortage: api.DiskLow}, errs.DiskLow, errs.DiskLow, true},
		{"the other heaps are too large", 100, 0, Cluster{Shortage: api.MemoryLow}, errs.MemoryLow, errs.MemoryLow, true},
	} {
		r := Monitor{DiskReserve: 100, Memory: 134}
		r.SetDisk(tt.free)
		r.heap.Store(tt.heap)
		r.SetCluster(tt.cluster)
		if err := r.Check(put); !errors.Is(err, tt.put) {
			t.Errorf("%s: checking a put returned %v, want %v", tt.name, err, tt.put)
		}
		if err := r.Check(renewal); !errors.Is(err, tt.renewal) {
			t.Errorf("%s: checking a renewal returned %v, want %v", tt.name, err, tt.renewal)
		}
		if err := r.Check(deletion); err != nil {
			t.Errorf("%s: checking a delete returned %v, want nil", tt.name, err)
		}
		if got := r.Full(); got != tt.full {
			t.Errorf("%s: Full reports %v, want %v", tt.name, got, tt.full)
		}
	}
}

// Neither deletes nor renewals can use up what is left of a full disk, or each other's share.
func TestCommandsOnFullDiskAreLimited(t *testing.T) {
	r := Monitor{DiskReserve: 100}
	thousands := func(c *kv.Command) (accepted int) {
		for accepted < 100_000 && r.Check(c) == nil {
			accepted++
		}
		return accepted / 1000
	}
	r.SetDisk(49)
	for range 2 {
		r.SetCluster(Cluster{Shortage: api.DiskFull})
		renewals, deletes := thousands(&kv.Command{Op: kv.OpKeepAlive, Lease: 1}), thousands(deletion)
		if renewals < 25 || renewals > 35 {
			t.Errorf("%d,000 renewals were accepted, want 25,000 to 35,000", renewals)
		}
		if deletes < 50 || deletes > 70 {
			t.Errorf("%d,000 deletes were accepted, want 50,000 to 70,000", deletes)
		}
		r.SetCluster(Cluster{Shortage: api.DiskLow})
		if thousands(&kv.Command{Op: kv.OpKeepAlive, Lease: 1}) != 100 {
			t.Error("a renewal was rejected although the lease clock is running")
		}
	}
}

// Disk space that is close to the limit does not cause writes to be rejected and accepted in turn. Memory needs no such
// margin, because its usage is known exactly.
func TestDiskStaysLow(t *testing.T) {
	r := Monitor{DiskReserve: 1600}
	for _, tt := range []struct {
		free int64
		low  bool
	}{{1600, false}, {1599, true}, {1700, true}, {700, true}, {1700, true}, {1701, false}, {1600, false}} {
		r.SetDisk(tt.free)
		if got := r.DiskLow(); got != tt.low {
			t.Errorf("with %d bytes free, DiskLow reports %v, want %v", tt.free, got, tt.low)
		}
	}
}

// Disk and memory are checked continuously, and each change is logged once.
func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logged := observer.New(zap.InfoLevel)
		ctx, cancel := context.WithCancel(t.Context())
		r := Monitor{DiskReserve: 100}
		r.SetMaxData(100)
		free, failing := int64(10), errors.New("no disk")
		done, change := make(chan struct{}), make(chan func(), 1) // called by the next check
		go func() {
			r.Watch(ctx, func() (int64, error) {
				select {
				case f := <-change:
					f()
				default:
				}
				return free, failing
			}, zap.New(core))
			close(done)
		}()
		expectLog := func(want string) {
			t.Helper()
			time.Sleep(2 * checkEvery)
			synctest.Wait()
			lines := logged.TakeAll()
			if want == "" {
				if len(lines) > 0 {
					t.Errorf("the monitor logged %v, want nothing", lines)
				}
			} else if len(lines) != 1 || !strings.Contains(lines[0].Message, want) {
				t.Errorf("the monitor logged %v, want one line with %q", lines, want)
			}
		}
		synctest.Wait()
		change <- func() { failing = nil }
		logged.TakeAll()
		expectLog("the disk is nearly full")
		expectLog("")
		change <- func() { free = 1000 }
		expectLog("disk space is no longer low")
		r.SetData(101)
		expectLog("memory is nearly full")
		r.SetData(100)
		expectLog("memory is no longer low")
		expectLog("")
		change <- func() { r.Memory = 4 } // exceeded
		expectLog("memory is nearly full")
		cancel()
		<-done
	})
}

func txn(t kv.Txn) kv.Command { return kv.Command{Op: kv.OpTxn, Txn: &t} }

// Writes resume soon after memory is freed, even if nothing else triggers a garbage collection.
func TestFreedMemoryIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runtime.GC()
		r, held := &Monitor{Memory: space.Memory(host.LiveHeap()+16<<20) / 3 * 4}, make([]byte, 32<<20)
		runtime.GC()
		go r.Watch(t.Context(), func() (int64, error) { return 0, nil }, zap.NewNop())
		time.Sleep(time.Second)
		before := r.MemoryLow()
		runtime.KeepAlive(held)
		time.Sleep(time.Second)
		if !before || r.MemoryLow() {
			t.Errorf("memory is low: %v while it is held, %v afterwards", before, r.MemoryLow())
		}
	})
}
