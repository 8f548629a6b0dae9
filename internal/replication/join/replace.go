package join

import (
	"context"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
)

// With --replace, a member that has lost its data replaces itself, even if it is always started
// with the same flags, as in Kubernetes. Its old ID has voted and must not be used again.
// Therefore, the member asks the others to remove the old ID and to add a new one at the same URL.
// From then on, the ID in the data directory takes precedence over --id.

// Identify sets the ID of a member to the one in its data directory, if --replace is set.
func Identify(cfg *config.Config) {
	if !cfg.Replace {
		return
	}
	if id := storage.Owner(cfg.DataDir); id != 0 && id != cfg.ID {
		cfg.Rename(id)
	}
}

// withCurrentIDs returns the peers in --cluster with the IDs that they have in the table. With
// --replace, the IDs of members change, but --cluster stays the same. If a peer is not in the table, and
// its ID has become that of another peer, it gets one that no member has had.
func withCurrentIDs(cfg *config.Config, table *membership.Table) []membership.ClusterEntry {
	peers, next := slices.Clone(cfg.Cluster), table.NextID()
	for i, p := range peers {
		owner := table.IDByURL(p.URL)
		other, _ := table.Get(p.ID)
		switch {
		case p.ID == cfg.ID || owner == cfg.ID:
		case owner != 0:
			peers[i].ID = owner
		case slices.ContainsFunc(cfg.Cluster, func(p membership.ClusterEntry) bool { return slices.Contains(other.PeerURLs, p.URL) }):
			peers[i].ID = next
			next++
		}
	}
	return peers
}

// replace replaces the member at this URL if its data is lost, and returns the table after that. If
// there is nothing to replace, it returns table. It can be interrupted after any step.
func (n *Joiner) replace(ctx context.Context, url string, table *membership.Table) (_ *membership.Table, err error) {
	own := n.Cfg.PeerURL()
	for lost := table.IsRemoved(n.Cfg.ID); ; lost = true {
		var c membership.TableChange
		owner, taken := table.Get(table.IDByURL(own))
		switch {
		case taken && (owner.InstanceID == 0 || owner.InstanceID == n.Number):
			if owner.ID != n.Cfg.ID {
				if lost {
					n.Log.Warn("this member has lost its data and is replaced by a new one",
						zap.Uint64("old", n.Cfg.ID), zap.Uint64("new", owner.ID))
				} else {
					n.Log.Info("this member was added with another ID", zap.Uint64("new", owner.ID))
				}
				n.Cfg.Rename(owner.ID)
			}
			return table, nil
		case taken:
			c = membership.TableChange{Op: membership.OpRemove, Member: membership.Member{ID: owner.ID}, Silent: true}
		case lost:
			c = membership.TableChange{Op: membership.OpAdd,
				Member: membership.Member{PeerURLs: []string{own}, Learner: true, Promote: true}}
		default:
			return table, nil
		}
		if table, err = n.changeTable(ctx, url, table, Request{First: &c}); err != nil {
			return nil, fmt.Errorf("could not replace this member, which has lost its data: %w", err)
		}
	}
}
