package join

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// ForcedCluster is the result of ForceNewCluster.
type ForcedCluster struct {
	ID        uint64            // of the member
	Table     *membership.Table // of the new cluster; nil after a dry run
	Committed uint64            // the member's commit index before
	Last      uint64            // index of the last entry in its log, now the commit index
	LastTerm  uint64            // term of that entry
}

// ForceNewCluster makes the member whose data is in dir the only member of a new cluster. If id is
// not 0, it must be the ID of this member. ForceNewCluster fails while a majority of the current
// cluster is available, because this member may lack acknowledged writes. A dry run only checks
// whether it is possible.
func ForceNewCluster(
	ctx context.Context, dir string, id uint64, dryRun bool, log *zap.Logger,
) (a *ForcedCluster, err error) {
	if _, err := os.Stat(filepath.Join(dir, "LOCK")); err != nil {
		return nil, fmt.Errorf("%w: %s is not the data directory of a member: %w", storage.ErrRefused, dir, err)
	}
	if id == 0 {
		id = storage.ReadOwner(dir).MemberID
	}
	d, err := storage.Open(dir, id, 2, log)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	if !d.Exists() {
		return nil, fmt.Errorf("%w: %s is empty", storage.ErrRefused, dir)
	}
	r, err := d.Load()
	lostData := errors.Is(err, storage.ErrRetired) || errors.Is(err, storage.ErrDamaged) || err == nil && r.Snap.Index == 0
	if lostData {
		r, err = d.Salvage()
	}
	if err != nil {
		return nil, err
	}
	self, err := identity.Stored(dir, log)
	if err != nil {
		return nil, fmt.Errorf("%w: could not query the other members: %w; if none of them is running, delete %s",
			storage.ErrRefused, err, filepath.Join(dir, "tls"))
	}
	a = &ForcedCluster{ID: r.Meta.MemberID, Committed: r.Hard.GetCommit(), Last: r.Last(), LastTerm: r.LastTerm()}
	table := r.TableAt(math.MaxUint64)
	if err := CheckLevel(membership.Level, table); err != nil {
		return nil, err
	}
	if err := checkUnavailable(ctx, transport.PeerClient{Identity: self, Plain: true}, table, a.ID, lostData); err != nil {
		return nil, err
	}
	if !dryRun {
		a.Table, err = d.ForceNewCluster(r)
	}
	return a, err
}

// checkUnavailable returns an error if starting member id is enough to make the cluster available. A member that has lost
// data does not count toward a majority.
func checkUnavailable(ctx context.Context, call transport.PeerClient, table *membership.Table, id uint64, lostData bool) error {
	alive := liveVoters(ctx, call, table, id)
	if !lostData && slices.Contains(table.Voters(), id) {
		alive = append(alive, id)
	}
	slices.Sort(alive)
	if len(table.Members) == 1 && len(alive) == 1 {
		return fmt.Errorf("%w: member %d is already the only member of its cluster; start it", storage.ErrRefused, id)
	}
	if len(alive) > len(table.Voters())/2 {
		return fmt.Errorf("%w: members %v form a majority and can continue without data loss; "+
			"to force a new cluster anyway, stop them first", storage.ErrRefused, alive)
	}
	return nil
}

// liveVoters returns the IDs of the voters other than id that respond. Each is a voter according to its own
// table, because it may have replaced one in m.
func liveVoters(ctx context.Context, call transport.PeerClient, m *membership.Table, id uint64) (ids []uint64) {
	var urls []string
	for _, x := range m.Members {
		if x.ID != id && !x.Learner {
			urls = append(urls, x.PeerURLs[0])
		}
	}
	for a := range call.QueryAll(ctx, urls) {
		if a.Err == nil && a.Info.Members.ClusterID == m.ClusterID && slices.Contains(a.Info.Members.Voters(), a.Info.Member) {
			ids = append(ids, a.Info.Member)
		}
	}
	return ids
}
