package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"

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
	Cfg            *config.Config // Start may change ID, Cluster and Moved
	Disk           *storage.Store
	Log            *zap.Logger
	Call           transport.PeerClient
	Peers, Clients net.Listener    // used while the member is waiting, and then closed; Clients may be nil
	Reopen         func() error    // opens both listeners again, and stores them in Peers and Clients
	Renamed        func(id uint64) // called when the member gets a new ID

	Guard func(http.Handler) http.Handler // keeps web pages from using Peers and Clients
}

// Start loads the data directory. If the directory is empty, the member first joins or creates a cluster. If the member
// has lost data, it first rejoins under a new ID. The returned member table contains the peers to connect to until the
// log has been applied.
func (m *Starter) Start(ctx context.Context) (*storage.Loaded, *membership.Table, error) {
	m.Disk.FlagID = m.Cfg.FlagID
	r, table, err := m.load(ctx)
	if err != nil {
		return nil, nil, err
	}
	// The log contains the instance ID now. If the log were lost later, this file would make the
	// member look like a new one.
	if err := os.Remove(m.Disk.NumberPath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("data directory: %w", err)
	}
	m.keepEtcdOut()

	switch {
	case r.Snap.Index > 0:
		entered := table != nil
		table = r.Table()
		if err := CheckLevel(m.Cfg.Level, table); err != nil {
			return nil, nil, err
		}
		// The last change may be committed even if this log does not contain the commit index yet.
		last := r.TableAt(math.MaxUint64)
		if !m.Cfg.AsEtcd || m.Cfg.Moved {
			err = m.checkCluster(ctx, table, last)
		} else if !entered {
			closePorts := m.serveWaiting(nil, func() string { return "the member is starting" })
			closePorts()
			err = m.reopen(last)
		}
		if err == nil {
			err = m.checkSoleVoter(ctx, r)
		}
	case table == nil: // the member has joined, but was stopped before it received its first snapshot
		table, err = m.resume(ctx, r.Meta)
	}
	if err == nil && table.ClusterID != r.Meta.ClusterID {
		err = fmt.Errorf("%w: %s belongs to cluster %016x, but --cluster describes cluster %016x; "+
			"choose another --data-dir or fix --cluster",
			storage.ErrRefused, m.Cfg.DataDir, r.Meta.ClusterID, table.ClusterID)
	}
	return r, table, err
}

// keepEtcdOut creates a file where etcd needs a directory. If etcd's binary returns, for example with a package upgrade,
// it then fails instead of serving an empty store without authentication.
func (m *Starter) keepEtcdOut() {
	if m.Cfg.AsEtcd {
		if err := os.WriteFile(filepath.Join(m.Cfg.DataDir, "member"), nil, 0o600); err != nil {
			m.Log.Warn("could not protect the data directory from being used by etcd", zap.Error(err))
		}
	}
}

// load loads the data directory. If the member had to join a cluster first, it also returns the member table.
func (m *Starter) load(ctx context.Context) (r *storage.Loaded, table *membership.Table, err error) {
	prepare := m.initialize
	if m.Disk.Exists() {
		m.ignoreInitialData("this member already has data")
		if r, err = m.Disk.Load(); errors.Is(err, storage.ErrDamaged) {
			err = m.retire(err)
		}
		if !errors.Is(err, storage.ErrRetired) {
			return r, nil, err
		}
		prepare = m.rejoin
	}
	number, err := m.Disk.MemberNumber()
	if err != nil {
		return nil, nil, fmt.Errorf("data directory: %w", err)
	}
	if table, err = prepare(ctx, m.newJoiner(number)); err != nil {
		return nil, nil, err
	}
	r, err = m.Disk.Load()
	return r, table, err
}

// resume returns the member table for a member that has joined but has no snapshot. Its files belong to its current ID,
// so it can get a new ID only by retiring.
func (m *Starter) resume(ctx context.Context, meta storage.Metadata) (*membership.Table, error) {
	n := m.newJoiner(meta.Number)
	n.Cfg.Replace = false
	table, err := m.enter(ctx, n)
	if errors.Is(err, storage.ErrRefused) {
		known := &membership.Table{ClusterID: meta.ClusterID, Members: n.Known}
		if why := CheckRemoved(ctx, m.Call, n.Cfg, known); errors.Is(why, ErrReplaced) {
			return nil, m.Disk.Retire(why)
		}
	}
	return table, err
}

// newJoiner returns a joiner for a data directory with this instance ID.
func (m *Starter) newJoiner(number uint64) *Joiner {
	return &Joiner{Cfg: *m.Cfg, Number: number, Known: m.Disk.SalvageTable().Members, Call: m.Call, Log: m.Log}
}

// initialize creates the files of a member without data after it has joined or created a cluster,
// and returns the member table.
func (m *Starter) initialize(ctx context.Context, n *Joiner) (*membership.Table, error) {
	data, token, err := m.initialData()
	if err != nil {
		return nil, err
	}
	n.Cfg.ClusterToken = token
	n.MayBootstrap = !m.Cfg.Join
	n.FindID = m.Cfg.AsEtcd
	table, err := m.enter(ctx, n)
	if err != nil {
		return nil, err
	}
	first := table.InitialTable(token, m.Cfg.Cluster)
	if first == nil { // the member joins a cluster, and receives its data
		m.ignoreInitialData("the cluster already exists")
		data = nil
	}
	return table, m.Disk.Bootstrap(m.Cfg.ID, cmp.Or(first, table), data)
}

// ignoreInitialData logs why --initial-data has no effect, if it is set.
func (m *Starter) ignoreInitialData(why string) {
	if m.Cfg.InitialData != "" {
		m.Log.Warn("--initial-data is ignored because " + why +
			"; remove the flag or, to load the file, start all members with empty data directories")
	}
}

// initialData returns the data of a new cluster, and its cluster token. With --initial-data, the token contains the hash of
// the data, so that members with different data never form a cluster.
func (m *Starter) initialData() (data *kv.State, token string, err error) {
	cfg := m.Cfg
	if cfg.InitialData == "" {
		return kv.NewStore(), cfg.ClusterToken, nil
	}
	data, err = etcdsnap.Read(cfg.InitialData, etcdsnap.Limits{
		Memory:  cfg.MaxDataBytes,
		NoUsers: cfg.Secure() && cfg.Insecure,
	})
	if err == nil && cfg.BumpRevision > 0 {
		raise := kv.Command{Op: kv.OpBumpRevision, Revision: data.Revision() + int64(cfg.BumpRevision)}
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
		zap.Int("leases", data.Leases()),
		zap.Int("users", len(data.Tokens())),
		zap.Bool("auth_enabled", data.NeedsToken()))
	return data, fmt.Sprintf("%s with data %016x", cfg.ClusterToken, data.Hash()), nil
}

// enter serves both ports while it waits for n.Enter, and then adopts the ID that the member has in the cluster.
func (m *Starter) enter(ctx context.Context, n *Joiner) (*membership.Table, error) {
	if len(n.others()) == 0 {
		if err := m.findCallers(ctx, n); err != nil {
			return nil, err
		}
	}
	if len(n.others()) == 0 {
		return n.Enter(ctx)
	}
	if !n.MayBootstrap && n.Retired == nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, m.Cfg.JoinTimeout)
		defer cancel()
	}
	var info *transport.ClusterInfo
	if !m.Disk.Exists() { // otherwise it has been in a cluster, and must not help to create another one
		info = n.info()
	}
	waits := n.clientReason
	if m.Cfg.Secure() { // clients are not authenticated here
		waits = func() string { return "see this member's log for what it is waiting for" }
	}
	stop := m.serveWaiting(info, waits)
	table, err := n.Enter(ctx)
	stop()
	if err != nil {
		return nil, err
	}
	if n.Cfg.ID != m.Cfg.ID {
		if err := m.Call.Identity.SetMember(n.Cfg.ID); err != nil {
			return nil, err
		}
		m.Cfg.Rename(n.Cfg.ID)
		m.Renamed(n.Cfg.ID)
	}
	return table, m.reopen(table)
}

// reopen opens the ports again. With etcd's flags, or if --cluster lists no other member, the peer port then accepts
// the certificates of the members in table.
func (m *Starter) reopen(table *membership.Table) error {
	if m.Cfg.AsEtcd || len(m.Cfg.OtherURLs()) == 0 {
		m.Cfg.Cluster = tablePeers(m.Cfg, table)
	}
	return m.Reopen()
}
