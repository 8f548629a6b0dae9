package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"

	"pontoon/internal/base/wait"
)

const (
	minTTL        = 2               // seconds; both stores raise shorter TTLs
	endedTTL      = 3_600           // seconds, for the copy of a lease that has already ended in the source
	maxLeaseCalls = 64              // concurrent lease requests
	renewTimeout  = 2 * time.Second // after which renewals are sent to another member
)

// renewal is a lease's renewal schedule. It is zero until the first renewal.
type renewal struct {
	ttl int64 // in seconds
	due time.Time
}

// keepLeases renews all leases of the target until ctx ends, or a request fails permanently. It reports only the first
// of a series of temporary failures.
func (m *mirror) keepLeases(ctx context.Context) error {
	leases := map[int64]renewal{}
	failing := false
	for {
		err := m.target.renewDue(ctx, leases)
		if err != nil && !isTemporary(err) {
			return err
		}
		if err != nil && !failing && len(leases) > 0 && ctx.Err() == nil {
			m.report("warning: could not renew the target's leases: %v; trying again", err)
		}
		failing = err != nil
		if err := wait.Sleep(ctx, m.Tick); err != nil {
			return err
		}
	}
}

// renewDue renews the leases that are new or due, the shortest ones first.
func (c *cluster) renewDue(ctx context.Context, leases map[int64]renewal) error {
	short, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	listed, listErr := c.leaseIDs(short) // if this fails, the known leases must still be renewed
	for id := range listed {
		if _, known := leases[id]; !known {
			leases[id] = renewal{}
		}
	}

	now := time.Now()
	due := slices.DeleteFunc(slices.Collect(maps.Keys(leases)), func(id int64) bool { return leases[id].due.After(now) })
	slices.SortFunc(due, func(a, b int64) int { return cmp.Compare(leases[a].ttl, leases[b].ttl) })
	for ids := range slices.Chunk(due, maxLeaseCalls) {
		if err := c.renew(ctx, ids, leases); err != nil {
			return err
		}
	}
	return listErr
}

// renew renews leases, and schedules the next renewal after a quarter of their TTL.
func (c *cluster) renew(ctx context.Context, ids []int64, leases map[int64]renewal) error {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	stream, err := c.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: id}); err != nil {
			return err
		}
	}
	for range ids {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		leases[resp.ID] = renewal{resp.TTL, time.Now().Add(time.Duration(resp.TTL) * time.Second / 4)}
		if resp.TTL <= 0 { // it has ended
			delete(leases, resp.ID)
		}
	}
	return nil
}

func (c *cluster) leaseIDs(ctx context.Context) (map[int64]bool, error) {
	list, err := c.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	ids := map[int64]bool{}
	for _, l := range list.GetLeases() {
		ids[l.ID] = true
	}
	return ids, err
}

// grantedTTL returns the full TTL of a lease in seconds, or endedTTL if it does not exist.
func (c *cluster) grantedTTL(ctx context.Context, id int64) (int64, error) {
	l, err := c.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
	if l.GetGrantedTTL() == 0 {
		return endedTTL, err
	}
	return max(l.GrantedTTL, minTTL), nil
}

// forEach calls f for several leases at a time, and returns the first error.
func forEach(ctx context.Context, ids []int64, f func(ctx context.Context, id int64) error) error {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(maxLeaseCalls)
	for _, id := range ids {
		calls.Go(func() error { return f(ctx, id) })
	}
	return calls.Wait()
}

// copyLeases creates leases in the target, unless they exist. It ignores the ID 0, which stands for no lease.
func (m *mirror) copyLeases(ctx context.Context, ids []int64) error {
	var missing []int64
	for _, id := range ids {
		if id != 0 && !m.leases[id] {
			missing = append(missing, id)
			m.leases[id] = true // after an error, resume clears m.leases
		}
	}
	return forEach(ctx, missing, func(ctx context.Context, id int64) error {
		ttl, err := m.source.grantedTTL(ctx, id)
		if err == nil {
			_, err = m.target.LeaseGrant(m.ifUnchanged(ctx), &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		}
		if err != nil && !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
			return fmt.Errorf("could not copy lease %x: %w", uint64(id), err)
		}
		return nil
	})
}

// revokeEndedLeases revokes the target's leases that have ended in the source, and returns the source's leases. Leases
// that still have keys remain, because the deletion of these keys is a revision that has yet to be copied.
func (m *mirror) revokeEndedLeases(ctx context.Context) (source map[int64]bool, err error) {
	source, err = m.source.leaseIDs(ctx)
	if err != nil {
		return nil, err
	}
	m.leases, err = m.target.leaseIDs(ctx)
	if err != nil {
		return nil, err
	}

	ended := slices.DeleteFunc(slices.Collect(maps.Keys(m.leases)), func(id int64) bool { return source[id] })
	maps.DeleteFunc(m.leases, func(id int64, _ bool) bool { return !source[id] })
	return source, forEach(ctx, ended, func(ctx context.Context, id int64) error {
		l, err := m.target.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
		if err != nil || len(l.Keys) > 0 {
			return err
		}
		_, err = m.target.LeaseRevoke(m.ifUnchanged(ctx), &pb.LeaseRevokeRequest{ID: id})
		return err
	})
}

// syncLeases gives a target that has caught up the same leases as the source, and returns the number of leases. It only
// warns about different TTLs, because etcd's API cannot change a TTL.
func (m *mirror) syncLeases(ctx context.Context) (int, error) {
	source, err := m.revokeEndedLeases(ctx)
	if err != nil {
		return 0, err
	}
	ids := slices.Collect(maps.Keys(source))
	if err := m.copyLeases(ctx, ids); err != nil {
		return 0, err
	}

	var example atomic.Int64
	err = forEach(ctx, ids, func(ctx context.Context, id int64) error {
		want, err := m.source.grantedTTL(ctx, id)
		if err != nil {
			return err
		}
		got, err := m.target.grantedTTL(ctx, id)
		if got != want {
			example.Store(id)
		}
		return err
	})
	if id := example.Load(); id != 0 && err == nil {
		m.report("warning: some leases, such as %x, have a different TTL in the target", uint64(id))
	}
	return len(ids), err
}

// leaseEndedBy returns the ID of a lease if a revision does nothing but delete all of its keys; otherwise 0.
func (m *mirror) leaseEndedBy(ctx context.Context, r revision) (int64, error) {
	if !r.isExpiry() {
		return 0, nil
	}
	id := r[0].PrevKv.Lease
	l, err := m.target.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
	if len(l.GetKeys()) != len(r) {
		return 0, err
	}
	return id, nil
}
