package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/wait"
	"pontoon/internal/replication/recovery"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// CheckLevel returns an error if the cluster uses a higher feature level than level, which this
// member supports.
func CheckLevel(level int, table *membership.Table) error {
	if table.ClusterLevel <= level {
		return nil
	}
	return fmt.Errorf("%w: the cluster uses level %d, but this member supports only level %d; "+
		"run the same version of Pontoon as the other members, without --max-level",
		storage.ErrRefused, table.Level(), level)
}

// ErrReplaced means that a member was replaced, so its data directory is older than its successor's. Unlike a member
// that an operator has removed, this member retires and rejoins.
var ErrReplaced = errors.New("the data directory was rolled back to a copy from before this member was replaced")

// CheckRemoved returns an error if another member reports that this one was removed from the cluster of
// table. It queries the members of table, and also those in --cluster: a member that has not
// received its first snapshot has an empty table.
func CheckRemoved(ctx context.Context, call transport.PeerClient, cfg config.Config, table *membership.Table) error {
	for a := range call.QueryAll(ctx, otherURLs(&cfg, table.Members)) {
		switch {
		case a.Err != nil || !a.Info.Members.WasRemoved(table.ClusterID, cfg.ID):
		case a.Info.Members.ClusterID != table.ClusterID:
			return fmt.Errorf("cluster %016x continues as %016x without member %d, according to %s",
				table.ClusterID, a.Info.Members.ClusterID, cfg.ID, a.URL)
		default:
			if successor, ok := a.Info.Members.Current(cfg.ID); ok {
				return fmt.Errorf("%w by member %d", ErrReplaced, successor.ID)
			}
			return fmt.Errorf("member %d was removed from cluster %016x, according to %s", cfg.ID, table.ClusterID, a.URL)
		}
	}
	return nil
}

// checkCluster compares --cluster with the member table of the data directory. The table takes
// precedence, and the list may be outdated. But if no entry of the list matches, it is for another
// cluster, and if the address of this member differs, the others cannot reach it. In these cases
// checkCluster first queries the peers in the list, because members may have moved while this one
// was down, and then returns an error. last is the table after all changes in the log, committed or
// not.
func (m *Starter) checkCluster(ctx context.Context, table, last *membership.Table) error {
	cfg := m.Cfg
	if cfg.Replace || cfg.AsEtcd {
		cfg.Cluster = withCurrentIDs(cfg, last)
	} else {
		cfg.Cluster = withSuccessors(cfg, last)
	}
	if cfg.Join {
		for a := range m.Call.QueryAll(ctx, cfg.OtherURLs()) {
			if a.Err == nil && a.Info.Members.ClusterID != table.ClusterID {
				return fmt.Errorf("%w: %s has data of cluster %016x, but %s is in cluster %016x; "+
					"to join that one, choose another --data-dir",
					storage.ErrRefused, cfg.DataDir, table.ClusterID, a.URL, a.Info.Members.ClusterID)
			}
		}
	}
	moved, ok := matchesTable(cfg, table)
	_, okLast := matchesTable(cfg, last)
	if moved && len(table.Members) == 1 { // no other member needs to know the new address
		cfg.Moved = true
	}
	if ok || okLast || cfg.Moved {
		return m.compareMembers(ctx, last)
	}
	for a := range m.Call.QueryAll(ctx, cfg.OtherURLs()) {
		if a.Err != nil || a.Info.Members.ClusterID != table.ClusterID {
			continue
		}
		if self, ok := a.Info.Members.Current(cfg.ID); ok && slices.Contains(self.PeerURLs, cfg.PeerURL()) {
			return nil
		}
	}

	if moved {
		self, _ := table.Get(cfg.ID)
		return fmt.Errorf("%w: member %d is at %s in the cluster but at %s in --cluster; "+
			"fix --cluster or move the member (%s); if no majority is running, start each member with --moved",
			storage.ErrRefused, cfg.ID, self.PeerURLs[0], cfg.PeerURL(), moveCommand(cfg, table))
	}
	return fmt.Errorf("%w: %s belongs to the cluster of %s, but --cluster lists %s; fix --cluster or --data-dir; "+
		"or, if all members have new addresses, start each with --moved",
		storage.ErrRefused, cfg.DataDir, describeMembers(m.Cfg, table), membership.DescribePeers(cfg.Cluster))
}

// matchesTable reports whether --cluster can describe the cluster of table, and whether it contains
// another address for this member.
func matchesTable(c *config.Config, table *membership.Table) (moved, ok bool) {
	known, same := 0, 0
	for _, x := range c.Cluster {
		m, ok := table.Get(x.ID)
		switch {
		case !ok:
		case x.ID == c.ID:
			moved = !slices.Contains(m.PeerURLs, x.URL)
		default:
			known++
			if slices.Contains(m.PeerURLs, x.URL) {
				same++
			}
		}
	}
	othersMatch := known == 0 || same > 0
	return moved, !moved && othersMatch
}

// compareMembers logs the differences between --cluster and the table, with the commands that add
// missing members. Members that are only in --cluster may have data of another cluster, so it then
// calls checkOtherCluster.
func (m *Starter) compareMembers(ctx context.Context, table *membership.Table) error {
	var differs, others []string
	for _, p := range m.Cfg.Cluster {
		x, known := table.Get(p.ID)
		switch {
		case table.IsRemoved(p.ID):
		case !known:
			others = append(others, p.URL)
			add := addCommand(m.Cfg, table, p.ID, p.URL)
			differs = append(differs, fmt.Sprintf("member %d is not in the cluster; to add it: %s", p.ID, add))
		case !slices.Contains(x.PeerURLs, p.URL) && !m.Cfg.Moved:
			differs = append(differs, fmt.Sprintf("member %d is at %s, not at %s", p.ID, x.PeerURLs[0], p.URL))
		}
	}
	for _, x := range table.Members {
		if !slices.ContainsFunc(m.Cfg.Cluster, func(p membership.ClusterEntry) bool { return p.ID == x.ID }) {
			differs = append(differs, fmt.Sprintf("member %d at %s is not in --cluster", x.ID, x.PeerURLs[0]))
		}
	}
	if len(differs) > 0 {
		m.Log.Warn("--cluster does not match the cluster's member list, which takes precedence: " +
			strings.Join(differs, "; "))
	}
	if len(others) == 0 {
		return nil
	}
	return m.checkOtherCluster(ctx, table, others)
}

// checkOtherCluster returns an error if a member that is only in --cluster has data of another
// cluster. Otherwise, clients with this list would use two clusters. A cluster that is already
// running takes precedence, so that nothing in use is stopped. If both are starting,
// takesPrecedence decides.
func (m *Starter) checkOtherCluster(ctx context.Context, table *membership.Table, others []string) error {
	return m.whileStarting(table, func() error { return m.findOtherCluster(ctx, table, others) })
}

// whileStarting runs a check that queries other members. It answers their queries meanwhile, because they may be
// starting at the same time.
func (m *Starter) whileStarting(table *membership.Table, check func() error) error {
	info := &transport.ClusterInfo{Member: m.Cfg.ID, Members: table, Cluster: describeCluster(m.Cfg)}
	stop := m.serveWaiting(info, func() string { return "the member is starting" })
	err := check()
	stop()
	if err != nil {
		return err
	}
	return m.Reopen()
}

// findOtherCluster queries the peers for checkOtherCluster.
func (m *Starter) findOtherCluster(ctx context.Context, table *membership.Table, others []string) error {
	for range 2 { // a member that is starting closes its port for a moment
		var other *transport.QueryResult
		for a := range m.Call.QueryAll(ctx, m.Cfg.OtherURLs()) {
			switch {
			case a.Err != nil:
			case a.Info.Members.ClusterID == table.ClusterID:
				// A sole voter would elect itself before any handshake. Nothing is committed without it, so its log
				// contains the addition of every member, unless it was rolled back.
				isOnlyVoter := slices.Equal(table.Voters(), []uint64{m.Cfg.ID})
				if id := a.Info.Member; isOnlyVoter && table.Index(id) < 0 && !table.IsRemoved(id) {
					return m.Disk.Retire(fmt.Errorf("%w: it lacks the addition of member %d", recovery.ErrRolledBack, id))
				}
				if a.Info.Cluster == "" {
					return nil // this cluster is already running
				}
			case slices.Contains(others, a.URL) && (a.Info.Cluster == "" || takesPrecedence(a.Info.Members, table)):
				other = &a
			}
		}
		if other != nil {
			theirs := other.Info.Members
			return fmt.Errorf("%w: --cluster contains %s, which has data of another cluster than %s: "+
				"that of %s, not of %s. Only one can serve. Compare /v1/status of both "+
				"(to do that, start this member with only its own cluster in --cluster). "+
				"To move this member to the other cluster, give it a new --data-dir and add it: %s",
				storage.ErrRefused, other.URL, m.Cfg.DataDir, describeMembers(m.Cfg, theirs), describeMembers(m.Cfg, table),
				addCommand(m.Cfg, theirs, m.Cfg.ID, m.Cfg.PeerURL()))
		}
		if err := wait.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

// takesPrecedence defines an order of clusters on which all members agree: the one with more
// members is first.
func takesPrecedence(a, b *membership.Table) bool {
	return cmp.Or(cmp.Compare(len(a.Members), len(b.Members)), cmp.Compare(b.ClusterID, a.ClusterID)) > 0
}

// describeMembers returns the IDs and URLs of the members for log messages and errors.
func describeMembers(cfg *config.Config, m *membership.Table) string {
	var c []membership.ClusterEntry
	for _, x := range m.Members {
		c = append(c, membership.ClusterEntry{ID: x.ID, URL: cfg.Schemes(x.PeerURLs)[0]})
	}
	return membership.DescribePeers(c)
}
