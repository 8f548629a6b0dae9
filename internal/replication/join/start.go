package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"os"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// Starter contains what is needed to start this member.
type Starter struct {
	Cfg            *config.Config // Start may change ID (because of --replace) and Moved
	Disk           *storage.Store
	Log            *zap.Logger
	Call           transport.PeerClient
	Peers, Clients net.Listener // used while the member is waiting, and then closed
	Reopen         func() error // opens both listeners again
}

// Start loads the data directory. If that is empty, the member first joins or creates a cluster.
// The returned member table contains the peers to connect to until the log has been applied.
func (m *Starter) Start(ctx context.Context) (*storage.Loaded, *membership.Table, error) {
	table, err := m.initialize(ctx)
	if err != nil {
		return nil, nil, err
	}
	// The log contains the instance ID now. If the log were lost later, this file would make the
	// member look like a new one.
	if err := os.Remove(m.Disk.NumberPath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("data directory: %w", err)
	}
	r, err := m.Disk.LoadOrRecover(func() *membership.Table {
		if table := AskTable(ctx, m.Call, *m.Cfg); table != nil {
			return table
		}
		return m.Disk.SalvageTable()
	})
	if err != nil {
		return nil, nil, err
	}
	switch {
	case r.Snap.Index > 0:
		table = r.Table()
		if err := CheckLevel(m.Cfg.Level, table); err != nil {
			return nil, nil, err
		}
		// The last change may be committed even if this log does not contain the commit index yet.
		err = m.checkCluster(ctx, table, r.TableAt(math.MaxUint64))
	case r.Recovering != 0: // the member learns the current table later, when it queries the others
		table = membership.New(m.Cfg.ClusterToken, m.Cfg.Cluster, nil)
		table.ClusterID = r.Meta.ClusterID
	case table == nil: // the member has joined, but was stopped before it received its first snapshot
		table, err = m.joinOrBootstrap(ctx, r.Meta.Number, m.Cfg.ClusterToken, false)
	}
	if err == nil && table.ClusterID != r.Meta.ClusterID {
		err = fmt.Errorf("%w: %s belongs to cluster %016x, but --cluster describes cluster %016x; "+
			"choose another --data-dir or fix --cluster",
			storage.ErrRefused, m.Cfg.DataDir, r.Meta.ClusterID, table.ClusterID)
	}
	return r, table, err
}

// initialize creates the files of a member without data after it has joined or created a cluster,
// and returns the member table. If there is data already, it returns nil.
func (m *Starter) initialize(ctx context.Context) (*membership.Table, error) {
	if m.Disk.Exists() {
		return nil, nil
	}
	number, err := m.Disk.MemberNumber()
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	data, token, err := m.initialData()
	if err != nil {
		return nil, err
	}
	table, err := m.joinOrBootstrap(ctx, number, token, !m.Cfg.Join)
	if err != nil {
		return nil, err
	}
	first := table.InitialTable(token, m.Cfg.Cluster)
	if first == nil { // the member joins a cluster, and receives its data
		data = nil
	}
	return table, m.Disk.Bootstrap(m.Cfg.ID, cmp.Or(first, table), data)
}

// initialData returns the data of a new cluster, and its cluster token. With --initial-data, the token contains the hash of
// the data, so that members with different data never form a cluster.
func (m *Starter) initialData() (data *kv.State, token string, err error) {
	cfg := m.Cfg
	if cfg.InitialData == "" {
		return kv.NewStore(), cfg.ClusterToken, nil
	}
	data, err = etcdsnap.Read(cfg.InitialData, etcdsnap.Limits{
		Memory: cfg.MaxDataBytes, NoUsers: !cfg.Secure() || cfg.Insecure,
	})
	if err == nil && cfg.BumpRevision > 0 {
		raise := kv.Command{Op: kv.OpRaise, Revision: data.Revision() + int64(cfg.BumpRevision)}
		if err = raise.Validate(); err == nil {
			data.Apply(1, &kv.Batch{Commands: []kv.Command{raise}}, nil)
		}
	}
	if err != nil {
		return nil, "", fmt.Errorf("%w: --initial-data: %w", storage.ErrRefused, err)
	}
	m.Log.Info("read initial data",
		zap.Int64("revision", data.Revision()),
		zap.Int64("compacted", data.History().Compacted()),
		zap.Int("keys", data.Len()),
		zap.Int("leases", data.Leases()))
	return data, fmt.Sprintf("%s with data %016x", cfg.ClusterToken, data.Hash()), nil
}

// joinOrBootstrap waits until this member has joined a cluster or, if mayBootstrap is set, has
// created one.
func (m *Starter) joinOrBootstrap(
	ctx context.Context, number uint64, token string, mayBootstrap bool,
) (*membership.Table, error) {
	n := &Joiner{Cfg: *m.Cfg, Number: number, MayBootstrap: mayBootstrap, Call: m.Call, Log: m.Log}
	n.Cfg.ClusterToken = token
	if len(m.Cfg.Cluster) == 1 {
		return n.Enter(ctx)
	}
	if !mayBootstrap {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, m.Cfg.JoinTimeout)
		defer cancel()
	}
	var info *transport.ClusterInfo
	if !m.Disk.Exists() { // otherwise it is in a cluster, and was stopped before it received its first snapshot
		info = n.info()
	}
	waits := n.clientReason
	if m.Cfg.Secure() { // clients are not authenticated here
		waits = func() string { return "see this member's log for what it is waiting for" }
	}
	stop := serveWaiting(m.Peers, m.Clients, info, waits, m.Log)
	table, err := n.Enter(ctx)
	stop()
	if err != nil {
		return nil, err
	}
	if n.Cfg.ID != m.Cfg.ID { // changed by replace
		if err := m.Call.Identity.SetMember(n.Cfg.ID); err != nil {
			return nil, err
		}
		m.Cfg.Rename(n.Cfg.ID)
		m.Disk.Rename(n.Cfg.ID)
	}
	return table, m.Reopen()
}
