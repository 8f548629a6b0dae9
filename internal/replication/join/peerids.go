package join

import (
	"slices"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
)

// A replaced member has a new ID, while --cluster still has the old one. This file translates the list to the IDs in
// the member table. Otherwise, each replacement would look like a mismatch between the two.

// withTableIDs returns the peers in --cluster with the IDs that they have in table. This member's entry stays the same.
// The settings determine what identifies a peer, and a later step overrides an earlier one:
//
//	settings                    ID    URL   name
//	Pontoon's flags             yes
//	--replace                         yes
//	--replace and --moved       yes   yes
//	etcd's flags and --moved    yes   yes   yes
func withTableIDs(cfg config.Config, table *membership.Table) []membership.ClusterEntry {
	hasReliableIDs := !cfg.Replace && !cfg.MembersFromDisk
	if hasReliableIDs || cfg.Moved { // a new URL does not identify a member
		cfg.Cluster = withSuccessors(&cfg, table)
	}
	if !hasReliableIDs {
		cfg.Cluster = withCurrentIDs(&cfg, table)
	}
	if cfg.MembersFromDisk {
		cfg.Cluster = withIDsOfNames(&cfg, table)
	}
	return cfg.Cluster
}

// withSuccessors returns the peers in --cluster, using the successor's ID for each peer that was replaced.
func withSuccessors(cfg *config.Config, table *membership.Table) []membership.ClusterEntry {
	peers := slices.Clone(cfg.Cluster)
	for i, p := range peers {
		current, ok := table.Current(p.ID)
		isSelf := p.ID == cfg.ID || current.ID == cfg.ID
		if ok && !isSelf {
			peers[i].ID = current.ID
		}
	}
	return peers
}

// withCurrentIDs returns the peers in --cluster with the IDs that their URLs have in the table. With --replace, the IDs
// of members change, but --cluster stays the same.
//
// A peer whose URL is not in the table keeps its ID, unless the table has given that ID to another peer in the list. It
// then gets an ID that no member has had, so that the result does not contain one ID twice.
func withCurrentIDs(cfg *config.Config, table *membership.Table) []membership.ClusterEntry {
	peers := slices.Clone(cfg.Cluster)
	next := table.NextID()
	for i, p := range peers {
		owner := table.IDByURL(p.URL)
		if p.ID == cfg.ID || owner == cfg.ID {
			continue
		}
		if owner != 0 {
			peers[i].ID = owner
			continue
		}

		sameID, _ := table.Get(p.ID)
		idIsTaken := slices.ContainsFunc(cfg.Cluster, func(other membership.ClusterEntry) bool {
			return sameID.IsAt(other.URL)
		})
		if idIsTaken {
			peers[i].ID = next
			next++
		}
	}
	return peers
}

// withIDsOfNames returns the peers in --initial-cluster with the IDs that their names have in table. A peer that has
// moved can be found only by its name, because etcd's flags have no IDs.
func withIDsOfNames(cfg *config.Config, table *membership.Table) []membership.ClusterEntry {
	peers := slices.Clone(cfg.Cluster)
	for _, member := range table.Members {
		url := cfg.ListedURL(member.Name)
		i := slices.IndexFunc(peers, func(p membership.ClusterEntry) bool { return p.URL == url })
		if i >= 0 && peers[i].ID != cfg.ID && member.ID != cfg.ID {
			peers[i].ID = member.ID
		}
	}
	return peers
}
