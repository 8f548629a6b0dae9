package robustness

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/tests/internal/harness"
)

// etcd's traffic never renews a lease, and compacts several times per second. So it uses neither renewals in the
// leader's memory nor the archive of a long history. This test uses both during the same faults.
func TestLeasesAndLongHistory(t *testing.T) {
	random, c := newRandom(t), start(t)
	finishLeases := c.startLeases()
	defer finishLeases()
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() { c.writeVersions(versions) })
	for end := time.After(*duration); c.fault(random, end); {
		c.client.ActiveConnection().ResetConnectBackoff()
	}
	writer.Wait()
	c.end(syscall.SIGKILL, 0, 1, 2) // loses the renewals that are only in memory
	c.run(0, 1, 2)
	for _, addr := range c.etcd {
		c.checkVersions(addr)
	}
}

// The versions of the key take 40 MiB, so most of them move to the archive.
const (
	versionedKey = "versioned"
	versions     = 320
	valueBytes   = 128 << 10
)

// valueOf returns the value of a version. It differs from the others in a few bytes.
func valueOf(version int64) string {
	return fmt.Sprint(strings.Repeat(".", int(version)), version, strings.Repeat(".", valueBytes-int(version)))
}

// writeVersions writes each version of the key once, up to the last one. Nothing else changes keys, so version n has
// revision n+1.
func (c *cluster) writeVersions(last int64) {
	pace := time.Tick(50 * time.Millisecond)
	for version, answered := int64(0), time.Now(); version < last; <-pace {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		r, err := c.client.Txn(ctx).If(clientv3.Compare(clientv3.Version(versionedKey), "=", version)).
			Then(clientv3.OpPut(versionedKey, valueOf(version+1))).Commit()
		cancel()
		if err == nil {
			version, answered = r.Header.Revision-1, time.Now()
		} else if time.Since(answered) > 2*time.Minute {
			c.t.Error("all writes have failed for two minutes: ", err)
			return
		}
	}
}

// checkVersions checks that a member returns all versions of the key, to a watch and to reads.
func (c *cluster) checkVersions(addr string) {
	member, err := clientv3.New(clientv3.Config{Endpoints: []string{addr}, Logger: zap.NewNop()})
	harness.Must(c.t, err)
	defer member.Close()
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Minute)
	defer cancel()
	watch := member.Watch(ctx, versionedKey, clientv3.WithRev(2), clientv3.WithPrevKV())
	for version := int64(1); version <= versions; {
		message, ok := <-watch
		if !ok || message.Err() != nil {
			c.t.Fatalf("%s: the watch has ended before version %d: %v", addr, version, message.Err())
		}
		for _, e := range message.Events {
			if !isVersion(e.Kv, version) {
				c.t.Fatalf("%s: the watch returned a wrong event for version %d", addr, version)
			}
			if version > 1 && !isVersion(e.PrevKv, version-1) {
				c.t.Fatalf("%s: the watch returned a wrong previous value for version %d", addr, version)
			}
			r, err := member.Get(ctx, versionedKey, clientv3.WithRev(version+1), clientv3.WithSerializable())
			if err != nil || len(r.Kvs) != 1 || !isVersion(r.Kvs[0], version) {
				c.t.Fatalf("%s: a read did not return version %d: %v", addr, version, err)
			}
			version++
		}
	}
}

func isVersion(e *mvccpb.KeyValue, version int64) bool {
	return e.GetVersion() == version && e.ModRevision == version+1 && string(e.Value) == valueOf(version)
}

// After its first renewal, a lease is renewed in memory if more than half of its TTL remains. If this renewal were
// lost, the lease would expire renewAfter too early, which is more than an election adds to it.
const (
	leaseTTL   = 20 * time.Second
	renewAfter = 8 * time.Second
)

// startLeases keeps creating leases and checking them. finish stops this, and waits for the last checks.
func (c *cluster) startLeases() (finish func()) {
	ctx, stop := context.WithCancel(c.t.Context())
	var all sync.WaitGroup
	var checked atomic.Int64
	all.Go(func() {
		for pace := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-pace {
			all.Go(func() {
				if c.checkLease() {
					checked.Add(1)
				}
			})
		}
	})
	return func() {
		stop()
		all.Wait()
		c.t.Logf("%d leases existed until the end of their TTL", checked.Load())
		if checked.Load() == 0 {
			c.t.Error("no lease could be checked")
		}
	}
}

// checkLease creates a lease, renews it twice, and checks that it does not expire early. It reports whether the lease
// existed shortly before its end. Faults may prevent this check.
func (c *cluster) checkLease() bool {
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*leaseTTL)
	defer cancel()
	granted := time.Now()
	lease, err := c.client.Grant(ctx, int64(leaseTTL.Seconds()))
	if err != nil {
		return false
	}
	_, _ = c.client.KeepAliveOnce(ctx, lease.ID) // if this fails, the next renewal has a log entry instead
	time.Sleep(renewAfter)                       // uses up part of the TTL
	renewed := time.Now()
	if _, err := c.client.KeepAliveOnce(ctx, lease.ID); err != nil {
		if age := time.Since(granted); errors.Is(err, rpctypes.ErrLeaseNotFound) && age < leaseTTL {
			c.t.Errorf("lease %d has expired %v after it was created", lease.ID, age)
		}
		return false
	}
	time.Sleep(time.Until(renewed.Add(leaseTTL - time.Second/2))) // until just before the lease may expire
	r, err := c.client.TimeToLive(ctx, lease.ID)
	if err != nil {
		return false
	}
	if age := time.Since(renewed); r.TTL < 0 && age < leaseTTL {
		c.t.Errorf("lease %d has expired %v after it was renewed", lease.ID, age)
	}
	return r.TTL >= 0
}
