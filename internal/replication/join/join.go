// Package join starts a member: it decides what the data directory and --cluster mean together. A
// member with data continues in its cluster. A member without data joins a cluster whose table
// contains it, or creates a new one.
//
//	m := &join.Starter{Cfg: &cfg, Disk: disk, Log: log, Peers: peers, Clients: clients, Reopen: listen, Guard: g}
//	loaded, table, err := m.Start(ctx) // may wait for a long time
//
// Every error says what to do, and none suggests deleting data. See docs/decisions/beginning.md for
// the rules.
package join

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/wait"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// Joiner is a member without data that is joining a cluster. It joins an existing cluster whose
// table contains it, or, if it may, creates a new one together with the others (see
// membership.Bootstrap). While it queries the others, it responds to their queries.
type Joiner struct {
	Cfg          config.Config
	Number       uint64              // random ID of the data directory, see membership.Member
	MayBootstrap bool                // whether it may create a new cluster if no other member has data
	FindID       bool                // whether to look up its ID in an existing cluster by peer URL instead of using Cfg.ID
	Retired      *storage.Retirement // if set, this member replaces the retired one
	Known        []membership.Member // callers, or members listed in old files; queried in addition to --cluster
	Call         transport.PeerClient
	Log          *zap.Logger
	previous     map[uint64]uint64 // instance IDs from the previous round, by member ID; nil if a cluster exists
	waitReason   atomic.Value      // string: what it is waiting for
}

// pollInterval is the time between two rounds of queries while a member is missing.
const pollInterval = 100 * time.Millisecond

// Enter waits until this member is in a cluster, and returns the member table.
func (n *Joiner) Enter(ctx context.Context) (*membership.Table, error) {
	for {
		table, err := n.poll(ctx)
		if table != nil || errors.Is(err, storage.ErrRefused) || errors.Is(err, config.ErrUsage) {
			return table, err
		}
		if err == nil {
			continue // all members have responded: start the second round
		}
		if why := err.Error(); ctx.Err() == nil && n.waitReason.Swap(why) != why {
			n.Log.Info("waiting for "+n.awaited(), zap.String("error", n.Cfg.WithFlagNames(why)))
		}
		if err := wait.Sleep(ctx, pollInterval); errors.Is(err, context.Canceled) { // the process is shutting down
			return nil, err
		} else if err != nil {
			return nil, fmt.Errorf("join: gave up after %v: %v", n.Cfg.JoinTimeout, n.Cfg.WithFlagNames(n.clientReason()))
		}
	}
}

// awaited returns what the member is waiting for, in a few words.
func (n *Joiner) awaited() string {
	if n.Retired != nil {
		return "a majority to replace this member; if a majority has lost data, " + recoverHint
	}
	var missing []string
	for _, p := range n.Cfg.Cluster {
		if _, ok := n.previous[p.ID]; !ok && n.previous != nil && n.MayBootstrap {
			missing = append(missing, fmt.Sprint("member ", p.ID))
		}
	}
	return cmp.Or(strings.Join(missing, " and "), "a cluster")
}

// info returns the response to queries of other members.
func (n *Joiner) info() *transport.ClusterInfo {
	return &transport.ClusterInfo{Member: n.Cfg.ID, Number: n.Number, Cluster: describeCluster(&n.Cfg)}
}

// clientReason returns what the member is waiting for, as clients receive it.
func (n *Joiner) clientReason() string {
	if why, ok := n.waitReason.Load().(string); ok && n.Retired != nil {
		return "waiting for " + n.awaited() + ": " + why
	} else if ok {
		return why
	}
	return "the member is starting to query the others"
}

// poll queries all other members once. It returns the member table if this member has joined or
// created a cluster, or the reason for waiting. If both are nil, another round is needed.
func (n *Joiner) poll(ctx context.Context) (*membership.Table, error) {
	table, numbers, err := n.queryMembers(ctx)
	if table == nil && n.MayBootstrap {
		table = membership.Bootstrap(n.Cfg.ClusterToken, n.Cfg.Cluster, n.previous, numbers)
	}
	n.previous = numbers
	return table, err
}

// others returns the URLs to query.
func (n *Joiner) others() []string { return otherURLs(&n.Cfg, n.Known) }

// otherURLs returns the URLs of the other members in --cluster and in known. Either list may be outdated.
func otherURLs(cfg *config.Config, known []membership.Member) []string {
	urls := cfg.OtherURLs()
	for _, x := range known {
		if url := x.PeerURLs[0]; x.ID != cfg.ID && url != cfg.PeerURL() && !slices.Contains(urls, url) {
			urls = append(urls, url)
		}
	}
	return urls
}

// queryMembers returns the member table of an existing cluster that this member has joined.
// Otherwise it returns the instance IDs of the members without data, if there is no cluster yet, and
// why other members cannot be counted.
func (n *Joiner) queryMembers(ctx context.Context) (*membership.Table, map[uint64]uint64, error) {
	others := n.others()
	if !n.MayBootstrap && len(others) == 0 {
		return nil, nil, fmt.Errorf("%w: --join requires the URL of another member in --cluster", config.ErrUsage)
	}
	numbers := map[uint64]uint64{n.Cfg.ID: n.Number}
	missing := map[string]error{}   // by URL
	clusters := map[uint64]string{} // by cluster ID: why this member cannot join it
	var refused error
	for a := range n.Call.QueryAll(ctx, others) {
		switch {
		case a.Err == nil:
			table, err := n.join(ctx, a.URL, a.Info.Members)
			if err == nil {
				return table, nil, nil
			}
			if errors.Is(err, storage.ErrRefused) {
				refused = err
			}
			clusters[a.Info.Members.ClusterID] = err.Error()
		case !errors.Is(a.Err, transport.ErrNoData) || n.Retired != nil:
			missing[a.URL] = a.Err
		case !n.MayBootstrap:
			missing[a.URL] = fmt.Errorf("%s is also waiting for a cluster; "+
				"start the first members of a new cluster without --join", a.URL)
		case !slices.Contains(n.Cfg.OtherURLs(), a.URL): // it is only in Known, so it is not part of a new cluster
		case a.Info.Cluster != describeCluster(&n.Cfg):
			missing[a.URL] = fmt.Errorf("%s is member %d of the cluster %s, but the cluster here is %s; "+
				"use the same --cluster, --cluster-token and --initial-data for all members",
				a.URL, a.Info.Member, a.Info.Cluster, describeCluster(&n.Cfg))
		case !slices.Contains(n.Cfg.Cluster, membership.ClusterEntry{ID: a.Info.Member, URL: a.URL}):
			i := slices.IndexFunc(n.Cfg.Cluster, func(p membership.ClusterEntry) bool { return p.URL == a.URL })
			missing[a.URL] = fmt.Errorf("%s is the URL of member %d, but the process there was started with --id %d; "+
				"correct its --id, or --cluster on all members", a.URL, n.Cfg.Cluster[i].ID, a.Info.Member)
		default:
			numbers[a.Info.Member] = a.Info.Number
		}
	}
	switch {
	case refused != nil:
		return nil, nil, refused
	case len(clusters) > 0:
		return nil, nil, errors.New(strings.Join(slices.Sorted(maps.Values(clusters)), "; "))
	case len(missing) == 0:
		return nil, numbers, nil
	}
	var why []string
	for _, url := range slices.Sorted(maps.Keys(missing)) {
		why = append(why, missing[url].Error())
	}
	if n.MayBootstrap {
		why = append(why, "a new cluster is created once all members in --cluster are running; "+
			"to start without one of them, remove it from --cluster on the others")
	}
	return nil, numbers, errors.New(strings.Join(why, "; "))
}

// join joins the existing cluster whose table the member at url has returned, and returns the table
// after that.
func (n *Joiner) join(ctx context.Context, url string, table *membership.Table) (_ *membership.Table, err error) {
	if id := table.IDByURL(n.Cfg.PeerURL()); n.FindID && id != 0 {
		n.Cfg.Rename(id)
	} else if n.FindID {
		return nil, fmt.Errorf("the cluster of %s does not contain this member; to add it: etcdctl member add %s --peer-urls %s",
			describeMembers(&n.Cfg, table), n.Cfg.Name, n.Cfg.Schemes([]string{n.Cfg.PeerURL()})[0])
	}
	if err := n.checkDuplicate(ctx, table); err != nil {
		return nil, err
	}
	if n.Cfg.Replace || n.Retired != nil {
		if table, err = n.replace(ctx, url, table); err != nil {
			return nil, err
		}
	}
	if err := CheckJoin(table, n.Cfg, n.Number, url); err != nil {
		return nil, err
	}
	if self, _ := table.Get(n.Cfg.ID); self.InstanceID == n.Number {
		return table, nil
	}
	// This member was added, and is starting for the first time.
	if table, err = n.changeTable(ctx, url, table, Request{Member: n.Cfg.ID, Number: n.Number}); err != nil {
		return nil, err
	}
	return table, CheckJoin(table, n.Cfg, n.Number, url)
}

// checkDuplicate returns an error if another process is running as this member. Otherwise, the operator would be
// advised to replace a running member. For a retired member, checkSuccession does this.
func (n *Joiner) checkDuplicate(ctx context.Context, table *membership.Table) error {
	self, _ := table.Get(n.Cfg.ID)
	if n.Retired != nil || self.InstanceID == 0 || self.InstanceID == n.Number {
		return nil
	}
	elsewhere := !slices.Contains(self.PeerURLs, n.Cfg.PeerURL())
	if n.Cfg.Replace && elsewhere {
		return nil // the ID is in use at another URL, so this member gets the one that was added for its own URL
	}
	info, err := n.Call.Query(ctx, self.PeerURLs[0])
	if err != nil || info.Member != n.Cfg.ID {
		return nil
	}
	hint := "start this member with its own --id"
	if elsewhere {
		hint += " or, if it is new, with --replace"
	}
	err = fmt.Errorf("member %d is already running at %s; %s", n.Cfg.ID, n.Cfg.Schemes(self.PeerURLs)[0], hint)
	if n.Cfg.Replace { // the old process may still be stopping
		return err
	}
	return fmt.Errorf("%w: %w", storage.ErrRefused, err)
}

// changeTable sends r to the member at url, and returns the member table after the change. To replace itself, this member
// already uses the ID that it will get: the others reject requests from removed members, and if its certificate is not
// valid for the new ID, it fails before it has removed the old one.
func (n *Joiner) changeTable(
	ctx context.Context, url string, table *membership.Table, r Request,
) (*membership.Table, error) {
	id := n.Cfg.ID
	if r.First != nil {
		id = table.NextID()
	}
	if err := n.Call.Identity.SetMember(id); err != nil {
		return nil, fmt.Errorf("%w: this member needs the new ID %d: %w; "+
			"then start it with --id %[2]d (also in --cluster) and --data-dir %[4]s", storage.ErrRefused, id, err, n.Cfg.DataDir)
	}
	c := transport.Config{
		ID:        types.ID(id),
		ClusterID: types.ID(table.ClusterID),
		URL:       n.Cfg.PeerURL(),
		Call:      n.Call,
	}
	body, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	info, err := c.Post(ctx, url+Path, body)
	if err != nil {
		return nil, err
	}
	return info.Members, nil
}

// CheckJoin returns an error if a member without data cannot join the cluster of m as member cfg.ID.
// number is the instance ID of its data directory, and peer the URL from which m was received. If
// the error does not wrap storage.ErrRefused, the member may be able to join later, after it has
// been added.
func CheckJoin(m *membership.Table, cfg config.Config, number uint64, peer string) error {
	if err := CheckLevel(cfg.Level, m); err != nil {
		return err
	}
	if now, ok := m.Current(cfg.ID); ok && now.InstanceID != number {
		cfg.Rename(now.ID) // --id stays the same when a member is replaced, but the advice needs the current ID
	}
	self, ok := m.Get(cfg.ID)
	owner := m.IDByURL(cfg.PeerURL())
	url := cfg.Schemes([]string{cfg.PeerURL()})[0]
	startAsOwner := fmt.Sprintf("start it with --id %d, and with %[1]d=%s in --cluster", owner, url)
	switch {
	case m.IsRemoved(cfg.ID) && owner != 0:
		return fmt.Errorf("%w: member %d was removed from the cluster, and %s is now the URL of member %d: %s; or use --replace",
			storage.ErrRefused, cfg.ID, url, owner, startAsOwner)
	case m.IsRemoved(cfg.ID):
		return fmt.Errorf("%w: member %d was removed from the cluster, and IDs are never reused; "+
			"to join as a new member, start it with --replace and an empty --data-dir",
			storage.ErrRefused, cfg.ID)
	case cfg.Replace && ok && owner == 0:
		return fmt.Errorf("the cluster of %s does not contain %s; to add it: %s; if you expected another cluster, fix --cluster",
			describeMembers(&cfg, m), url, command(&cfg, m, "add %s", url))
	case !ok && owner != 0:
		return fmt.Errorf("member %d is not in the cluster of %s, where %s is the URL of member %d: "+
			"%s; or remove that member (%s) and add this one",
			cfg.ID, peer, url, owner, startAsOwner, command(&cfg, m, "remove %d", owner))
	case !ok:
		return fmt.Errorf("the cluster of %s does not contain member %d; to add it: %s; "+
			"if you expected another cluster, fix --cluster",
			describeMembers(&cfg, m), cfg.ID, addCommand(&cfg, m, cfg.ID, cfg.PeerURL()))
	case self.InstanceID != 0 && self.InstanceID != number && cfg.AsEtcd:
		return fmt.Errorf("%w: member %s already exists in the cluster of %s, but its data directory %s is empty. "+
			"Check --data-dir and that the disk is mounted. Only if the data is lost, start it once with PONTOON_REPLACE=true, "+
			"or run etcdctl member remove %x and etcdctl member add",
			storage.ErrRefused, cfg.Name, cfg.Schemes([]string{peer})[0], cfg.DataDir, cfg.ID)
	case self.InstanceID != 0 && self.InstanceID != number:
		// A member that has lost its data could vote a second time in the same term.
		return fmt.Errorf("%w: member %d already exists in the cluster of %s, but its data directory %s is empty. "+
			"Check --id, --cluster-token, --data-dir and that the disk is mounted. Only if the data is lost, "+
			"start it with --replace, or remove it (%s) and add a new one, for example with ID %d",
			storage.ErrRefused, cfg.ID, peer, cfg.DataDir, command(&cfg, m, "remove %d", cfg.ID), m.NextID())
	case owner != cfg.ID && owner != 0:
		return fmt.Errorf("%w: in the cluster, member %d is at %s, and %s is the URL of member %d: %s",
			storage.ErrRefused, cfg.ID, strings.Join(cfg.Schemes(self.PeerURLs), ","), url, owner, startAsOwner)
	case owner != cfg.ID:
		return fmt.Errorf("%w: member %d is at %s in the cluster but at %s in --cluster; "+
			"fix --id or --cluster, or move the member (%s)",
			storage.ErrRefused, cfg.ID, strings.Join(cfg.Schemes(self.PeerURLs), ","), url, moveCommand(&cfg, m))
	}
	return nil
}

// addCommand returns the command that adds a member.
func addCommand(cfg *config.Config, m *membership.Table, id uint64, url string) string {
	return command(cfg, m, "add --id %d %s", id, cfg.Schemes([]string{url})[0])
}

// moveCommand returns the command that changes the URL of this member to the one in --cluster.
func moveCommand(cfg *config.Config, m *membership.Table) string {
	return command(cfg, m, "move %d %s", cfg.ID, cfg.Schemes([]string{cfg.PeerURL()})[0])
}

// command returns a pontoon members command for the cluster of m, with the client flags that this
// member uses.
func command(cfg *config.Config, m *membership.Table, format string, args ...any) string {
	var endpoints []string
	for _, x := range m.Members {
		if x.ClientURL != "" {
			endpoints = append(endpoints, x.ClientURL)
		}
	}
	return "pontoon members " + fmt.Sprintf(format, args...) +
		" --endpoints " + cmp.Or(strings.Join(endpoints, ","), "HOST:PORT") + cfg.ClientFlags()
}

// describeCluster describes a new cluster. All its members must have the same description, and
// errors contain it.
func describeCluster(cfg *config.Config) string {
	byID := func(a, b membership.ClusterEntry) int { return cmp.Compare(a.ID, b.ID) }
	peers := slices.SortedFunc(slices.Values(cfg.Cluster), byID)
	return fmt.Sprintf("%q of %s", cfg.ClusterToken, membership.DescribePeers(peers))
}

// Request is what a member without data sends to Path: its instance ID, or another change of the
// table that it needs before.
type Request struct {
	Member uint64                  `json:"member,string"`
	Number uint64                  `json:"number,string"`
	First  *membership.TableChange `json:"first,omitempty"` // instead of the instance ID
}

// Change returns the requested change of the member table.
func (r Request) Change() membership.TableChange {
	if r.First != nil {
		return *r.First
	}
	return membership.TableChange{Op: membership.OpJoin, Member: membership.Member{ID: r.Member, InstanceID: r.Number}}
}

// Path is the path on the peer port that accepts a Request.
const Path = "/pontoon/join"
