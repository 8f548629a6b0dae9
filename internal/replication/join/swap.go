package join

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"

	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/base/space"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/etcdswap"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// swap is a member that is starting on etcd's data directory. It converts etcd's data, and then locks etcd out: it
// changes the directory so that etcd can no longer start on it. Once a majority of the voters has done so, they
// exchange ballots, which say where their etcd logs end, and elect the member with the most recent log. The winner
// creates Pontoon's cluster from its data, and the others join without data. Package etcdswap has the rules of that
// election.
//
// A member publishes its ballot only after it has locked etcd out. Otherwise, etcd could acknowledge more writes with
// this member's help, which the winner's data would lack. After a majority has locked it out, etcd cannot commit
// anything, so etcd and Pontoon never both accept writes.
type swap struct {
	*Starter
	joiner *Joiner
	dir    etcdswap.Dir
	source *etcdswap.Source
	info   atomic.Pointer[transport.ClusterInfo] // the response to other members; nil until etcd is locked out
}

// continueEtcd is like initialize, for a member that has etcd's data.
func (s *Starter) continueEtcd(ctx context.Context, j *Joiner) (*membership.Table, error) {
	w := &swap{Starter: s, joiner: j, dir: etcdswap.Dir(s.Cfg.EtcdDir)}
	source, err := w.dir.Open()
	if err != nil {
		return nil, err
	}
	defer source.Close() // it was only read
	w.source = source
	s.ignoreInitialData("this member has etcd's data")

	// Only etcd's member list knows this member's ID, and whose certificates the peer port must accept.
	if err := s.rename(source.Ballot.Member); err != nil {
		return nil, err
	}
	s.closePorts()
	if err := s.reopen(source.Table); err != nil {
		return nil, err
	}
	j.Cfg = *s.Cfg
	j.InstanceID = source.Ballot.InstanceID(j.InstanceID)

	stop := s.servePorts(serveInfo(w.info.Load), logReason)
	table, data, err := w.run(ctx)
	stop()
	if err != nil {
		return nil, err
	}
	if data == nil {
		runtime.GC() // so that the leader's snapshot reuses the memory of the data that this member has converted
	}

	if err := s.rename(j.Cfg.ID); err != nil { // it has changed if the member was replaced
		return nil, err
	}
	if err := s.reopen(table); err != nil {
		return nil, err
	}
	s.Disk.SetFormat(j.Format)
	return table, s.Disk.Bootstrap(s.Cfg.ID, table, data)
}

// run locks etcd out, and returns the member table of Pontoon's cluster. If this member is to create the cluster, run
// also returns the data.
func (w *swap) run(ctx context.Context) (*membership.Table, *kv.State, error) {
	if w.Cfg.ForceNewCluster {
		return w.continueAlone(ctx)
	}
	round := w.poll(ctx)
	if round.refused != nil {
		return nil, nil, leftUnchanged(round.refused)
	}
	if round.joined != nil { // this member's data is no longer needed
		return round.joined, nil, w.lockOut()
	}

	// Everything that can refuse the data comes before lockOut. A refusal after it would leave a directory on which
	// neither etcd nor Pontoon starts.
	if err := w.source.CheckMembers(); err != nil {
		return nil, nil, err
	}
	data, err := w.convert()
	if err != nil {
		return nil, nil, err
	}
	if err := w.lockOut(); err != nil {
		return nil, nil, err
	}

	joined, err := w.elect(ctx)
	if err != nil || joined != nil {
		return joined, nil, err
	}
	w.Log.Info("this member has all of etcd's writes and was chosen: creating the cluster")
	return w.source.Table, data, nil
}

// continueAlone is like run, but creates a cluster that contains only this member.
func (w *swap) continueAlone(ctx context.Context) (*membership.Table, *kv.State, error) {
	own := w.source.Ballot
	running := []uint64{own.Member}
	for peer := range w.Call.QueryAll(ctx, w.joiner.others()) {
		if !errors.Is(peer.Err, transport.ErrNoAnswer) { // it runs etcd or Pontoon
			running = append(running, w.source.Table.IDByURL(peer.URL))
		}
	}
	running = slices.DeleteFunc(running, func(id uint64) bool { return !slices.Contains(own.Voters, id) })
	isOnlyVoter := slices.Equal(own.Voters, []uint64{own.Member})
	if !isOnlyVoter && len(running) >= own.Majority() {
		return nil, nil, errMajorityRunning(running)
	}

	data, err := w.convert()
	if err != nil {
		return nil, nil, err
	}
	table := w.source.Table
	self, _ := table.Get(own.Member)
	self.Learner = false
	self.InstanceID = w.joiner.InstanceID
	table.Removed = slices.DeleteFunc(table.IDs(), func(id uint64) bool { return id == self.ID })
	table.Members = []membership.Member{self}
	if len(table.Removed) > 0 {
		w.Log.Warn(forcedWarning)
	}
	return table, data, w.lockOut()
}

// convert returns etcd's data, or an error if this member could not serve it.
func (w *swap) convert() (*kv.State, error) {
	if err := w.checkSettings(); err != nil {
		return nil, leftUnchanged(err)
	}

	own := w.source.Ballot
	w.Log.Info("reading etcd's data", zap.Uint64("term", own.Term), zap.Uint64("index", own.Index))
	// Only the winner's data is used, and it reaches the disk in one step. So it may depend on this member's clock.
	limits := ImportLimits(w.Cfg)
	limits.Restored = own.Term <= 1 // etcd's first election begins term 2
	data, err := w.source.Convert(filepath.Join(w.Disk.SnapshotDir(), "etcd.tmp"), limits)
	if err != nil {
		return nil, err
	}
	w.logData("read etcd's data", data)

	if err := w.checkDisk(data); err != nil {
		return nil, leftUnchanged(err)
	}
	return data, nil
}

func (w *swap) lockOut() error {
	if err := w.dir.LockOut(); err != nil {
		return fmt.Errorf("could not lock etcd out of its data directory: %w", err)
	}
	return w.source.Close()
}

// elect takes part in the election until this member has won it, or has joined the winner's cluster. In the second
// case, it returns that cluster's member table.
func (w *swap) elect(ctx context.Context) (joined *membership.Table, err error) {
	own := w.source.Ballot
	own.Vote, err = w.dir.Vote()
	if err != nil {
		return nil, err
	}
	w.publish(own)

	for logged := ""; ; {
		round := w.poll(ctx)
		if round.joined != nil {
			return round.joined, nil
		}
		if errors.Is(round.refused, errUnknownFormat) {
			return nil, round.refused
		}

		// The vote is on disk before it is published, as in Raft. A member that voted differently after a crash could
		// let two members win, and each would create a cluster.
		if vote := own.Choose(round.ballots); vote != own.Vote {
			if err := w.dir.RecordVote(vote); err != nil {
				return nil, fmt.Errorf("could not record this member's vote: %w", err)
			}
			own.Vote = vote
			w.publish(own)
		}
		if own.Wins(round.ballots) {
			w.admitSupporters(own, round)
			return nil, nil
		}

		if reason := w.waitReason(own, round); reason != logged && ctx.Err() == nil {
			w.Log.Info(reason)
			logged = reason
		}
		if err := wait.Sleep(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}

// admitSupporters puts the instance IDs of this member's supporters into the table of the new cluster, so that they can
// elect its first leader. Any other member must change the table to join, which requires a leader.
//
// A supporter is a voter whose etcd log is not more recent than this member's. So the cluster can start only with a
// majority of such voters. Every entry that etcd has committed is in the log of one of them, and therefore in this
// member's. A supporter on which etcd has written again since its ballot has another instance ID, and no longer counts.
func (w *swap) admitSupporters(own etcdswap.Ballot, round swapRound) {
	table := w.source.Table
	for _, supporter := range own.Supporters(round.ballots) {
		table.Members[table.Index(supporter.Member)].InstanceID = round.instanceIDs[supporter.Member]
	}
}

func (w *swap) publish(own etcdswap.Ballot) {
	w.info.Store(&transport.ClusterInfo{
		Member:     own.Member,
		Format:     storage.CurrentFormat,
		InstanceID: w.joiner.InstanceID,
		Cluster:    fmt.Sprintf("%x of etcd", own.Cluster),
		Ballot:     &own,
	})
}

// swapRound is the result of querying all other members once.
type swapRound struct {
	joined      *membership.Table // set if Pontoon's cluster exists, and this member has joined it
	refused     error             // set if that cluster has more data than this member can hold, or an unknown format
	ballots     []etcdswap.Ballot
	instanceIDs map[uint64]uint64 // of this member and of those that have sent the ballots, by member ID
	others      map[string]string // what each other member is doing, by URL
}

// poll queries the other members, and joins Pontoon's cluster if it already exists.
func (w *swap) poll(ctx context.Context) swapRound {
	own := w.source.Ballot
	round := swapRound{instanceIDs: map[uint64]uint64{own.Member: w.joiner.InstanceID}, others: map[string]string{}}
	for peer := range w.Call.QueryAll(ctx, w.joiner.others()) {
		var err error
		switch {
		case peer.Err == nil:
			round.joined, err = w.join(ctx, peer)
			if err == nil {
				return round
			}
			round.joined = nil
			if errors.As(err, new(etcdsnap.TooLargeError)) || errors.Is(err, errUnknownFormat) {
				round.refused = err
			}
		case peer.Info != nil && peer.Info.Ballot != nil && peer.Info.Ballot.Cluster == own.Cluster:
			round.ballots = append(round.ballots, *peer.Info.Ballot)
			round.instanceIDs[peer.Info.Ballot.Member] = peer.Info.InstanceID
			err = describeBallot(own, peer)
			if peer.Info.Format == 0 { // one of the two could not read the other's data
				round.refused = w.joiner.unknownFormat(peer.URL)
			}
		case errors.Is(peer.Err, transport.ErrNotPontoon):
			err = fmt.Errorf("%s still runs etcd", withScheme(w.Cfg, peer.URL))
		default:
			err = peer.Err
		}
		round.others[peer.URL] = err.Error()
	}
	return round
}

// describeBallot says what a swapped member is doing.
func describeBallot(own etcdswap.Ballot, peer transport.QueryResult) error {
	theirs := peer.Info.Ballot
	switch {
	case !slices.Equal(theirs.Voters, own.Voters):
		return fmt.Errorf("%s runs Pontoon but does not count, because its voters are %x instead of %x",
			peer.URL, theirs.Voters, own.Voters)
	case theirs.Vote != 0:
		return fmt.Errorf("%s runs Pontoon and has chosen member %x", peer.URL, theirs.Vote)
	}
	return fmt.Errorf("%s runs Pontoon", peer.URL)
}

// join joins a peer's cluster if that cluster continues this member's etcd cluster.
func (w *swap) join(ctx context.Context, peer transport.QueryResult) (*membership.Table, error) {
	table := peer.Info.Members
	if !slices.Contains(table.Continues, w.source.Ballot.Cluster) {
		return nil, fmt.Errorf("%s is in another cluster; to restore a snapshot, restore it on every member", peer.URL)
	}
	// A restored directory has the same IDs as the original if the URLs and the cluster token are the same.
	self, _ := table.Get(w.Cfg.ID)
	if hasOtherInstance(self, w.joiner.InstanceID) && !w.Cfg.Replace {
		return nil, fmt.Errorf("%s is in a cluster in which this member had different data; to restore a snapshot, "+
			"restore it on every member; to rejoin that cluster instead, if it is serving clients, "+
			"start this member once with PONTOON_REPLACE=true", peer.URL)
	}
	w.joiner.OwnCluster = table.ClusterID

	// A member with too little memory would make the whole cluster reject writes.
	if self.InstanceID != w.joiner.InstanceID && peer.Info.DataBytes > w.Cfg.MaxDataBytes {
		return nil, etcdsnap.TooLargeError{Limit: w.Cfg.MaxDataBytes, Names: w.Cfg.Names}
	}
	joined, err := w.joiner.join(ctx, peer.URL, peer.Info)
	if err == nil {
		w.warnAboutDisk(space.Reserve(w.Cfg.DiskReserve).NeedsFor(peer.Info.DataBytes, 0))
	}
	return joined, err
}

// waitReason says what this member is waiting for, and what the operator should do.
func (w *swap) waitReason(own etcdswap.Ballot, round swapRound) string {
	var others []string
	for _, url := range slices.Sorted(maps.Keys(round.others)) {
		others = append(others, round.others[url])
	}
	details := " (" + strings.Join(others, "; ") + ")"

	swapped := len(own.Counted(round.ballots))
	if swapped >= own.Majority() {
		return "waiting for the chosen member to create the cluster; " +
			"if nothing happens, swap the remaining members" + details
	}
	return fmt.Sprintf("waiting until a majority of etcd's voters run Pontoon: %d of %d do, and %d are needed; "+
		"swap the next member now, because this one is not ready until then", swapped, len(own.Voters), own.Majority()) + details
}
