package storage

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/testing/disktest"
)

// writeLagging creates the data directory of member 1 of 3, optionally a learner. The log contains
// the entries up to last, and its commit index is last/2. Its snapshot has lease 7.
func writeLagging(t *testing.T, last uint64, learner bool) (dir string, table *membership.Table) {
	t.Helper()
	table = threeMembers()
	table.Members[0].Learner = learner
	d := openTestDir(t, t.TempDir())
	state := kv.NewClusterState()
	state.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpGrant, Lease: 7, TTL: time.Hour}}}, nil)
	must(t, d.Bootstrap(1, table, state))
	d.mustLoad(t)
	var entries []*raftpb.Entry
	for i := uint64(2); i <= last; i++ {
		entries = append(entries, entry(i, 4))
	}
	d.mustSave(t, hardState(5, 2, last/2), entries...)
	d.mustClose(t)
	return d.Dir, table
}

// After a crash at any step, the next start has either the old files or the new ones, and all
// entries.
func TestForceNewCluster(t *testing.T) {
	const last = 20
	from, old := writeLagging(t, last, false)
	d := openTestDir(t, from)
	r := d.mustLoad(t)
	next, err := r.forcedCluster()
	if err == nil {
		err = d.writeForced(next)
	}
	must(t, err)
	begun := disktest.Copy(t, from)
	d.mustClose(t)
	for steps := -1; steps <= len(d.forceNewSteps()); steps++ {
		dir := disktest.Copy(t, begun)
		d := &Store{Dir: dir, log: quietLog, format: CurrentFormat}
		if steps < 0 { // the new files are incomplete
			err = os.Rename(d.forcedDir(), d.forcedDir()+".tmp")
		}
		for _, step := range d.forceNewSteps()[:max(steps, 0)] {
			err = errors.Join(err, step())
		}
		must(t, err)
		d = openTestDir(t, dir)
		r, err := d.Load()
		if err != nil {
			t.Fatalf("after %d steps: %v", steps, err)
		}
		if steps < 0 {
			if r.Last() != last || r.Meta.ClusterID != old.ClusterID {
				t.Errorf("without complete new files, the log of cluster %x ends at %d", r.Meta.ClusterID, r.Last())
			}
		} else {
			checkForced(t, r, old, last)
			if _, err := os.Stat(filepath.Join(dir, "replaced", "wal")); err != nil {
				t.Error(err)
			}
		}
		d.mustClose(t)
	}
}

func checkForced(t *testing.T, r *Loaded, old *membership.Table, last uint64) {
	t.Helper()
	table := r.Table()
	if got := table.Voters(); !slices.Equal(got, []uint64{1}) {
		t.Errorf("the voters are %v, want only member 1", got)
	}
	if !table.WasRemoved(old.ClusterID, 2) || !table.WasRemoved(old.ClusterID, 3) {
		t.Errorf("the member table is %+v, want members 2 and 3 of the old cluster to be removed", table)
	}
	if table.ClusterID == old.ClusterID {
		t.Errorf("the cluster ID is still %x, want a new one", table.ClusterID)
	}
	if r.Meta.ClusterID != table.ClusterID {
		t.Errorf("the log belongs to cluster %x, want %x as in the member table", r.Meta.ClusterID, table.ClusterID)
	}
	if r.Hard.GetCommit() != r.Last() {
		t.Errorf("the commit index is %d, want the last entry, %d", r.Hard.GetCommit(), r.Last())
	}
	for _, e := range r.Entries {
		if e.GetType() == raftpb.EntryNormal && len(e.GetData()) > 0 {
			disktest.Apply(t, r.State, e)
		}
	}
	if start := r.State.History().FirstTime(); time.Since(start) > time.Hour {
		t.Errorf("the history starts at %v, not at the time of the recovery", start)
	}
	if _, ok := r.State.Lease(7); !ok {
		t.Error("the old cluster's lease is gone")
	}
	// Clients of the lost members have seen revisions and lease IDs that are not in this log.
	grant := &kv.Batch{Commands: []kv.Command{{Op: kv.OpGrant, TTL: time.Minute}}}
	lease := r.State.Apply(r.Last()+1, grant, nil)[0].Lease.ID
	if e, ok := r.State.Get("k"); !ok || e.Version != int64(last-1) {
		t.Errorf("Get returned %+v, %v; want version %d", e, ok, last-1)
	}
	if got := r.State.Revision(); got < kv.SpareRevisions {
		t.Errorf("the revision is %d, want at least %d", got, int64(kv.SpareRevisions))
	}
	if lease < kv.SpareRevisions {
		t.Errorf("a new lease has the ID %d, want at least %d", lease, int64(kv.SpareRevisions))
	}
}

// A restore may have skipped far beyond the clock since the snapshot.
func TestForceNewClusterAfterSkip(t *testing.T) {
	const skipped = int64(1) << 55
	dir, _ := writeLagging(t, 4, false)
	d := openTestDir(t, dir)
	defer d.mustClose(t)
	loaded := d.mustLoad(t)
	loaded.add(raftpb.EntryNormal, kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, new(kv.Skip(skipped)))))
	next, err := loaded.forcedCluster()
	must(t, err)
	disktest.Apply(t, next.State, next.Entries[len(next.Entries)-1])
	if got := next.State.Revision(); got < skipped+kv.SpareRevisions {
		t.Errorf("the recovery skips to %d, want well beyond %d", got, skipped)
	}
}

// A new cluster can be forced repeatedly, also from a learner.
func TestForceNewClusterTwice(t *testing.T) {
	dir, old := writeLagging(t, 20, true)
	clusters := []uint64{old.ClusterID}
	for range 3 {
		d := openTestDir(t, dir)
		r := d.mustLoad(t)
		table, err := d.ForceNewCluster(r)
		must(t, err)
		if !slices.Equal(table.Continues, clusters) || !slices.Equal(table.Voters(), []uint64{1}) {
			t.Errorf("%+v, want one voter, continuing the clusters %x", table, clusters)
		}
		clusters = append(clusters, table.ClusterID)
		d.mustClose(t)
	}
}

// A member whose log contains its own removal can form a new cluster, unless the removal is known to
// be committed.
func TestForceNewClusterDuringRemoval(t *testing.T) {
	cc, err := membership.EncodeChange(membership.TableChange{
		Version: membership.ChangeVersion, Op: membership.OpRemove, Member: membership.Member{ID: 1}})
	must(t, err)
	data, err := proto.Marshal(cc)
	must(t, err)
	dir, old := writeLagging(t, 20, false)
	d := openTestDir(t, dir)
	defer d.mustClose(t)
	r := d.mustLoad(t)
	r.add(raftpb.EntryConfChangeV2, data)
	other := changeEntry(t, r.Last()+1, 5, membership.OpRemove, membership.Member{ID: 3})
	r.Entries = append(r.Entries, other)
	next, err := r.forcedCluster()
	must(t, err)
	checkForced(t, next, old, 20)
	if got := next.Entries[len(r.Entries)-1]; !proto.Equal(got, other) {
		t.Errorf("the uncommitted removal of another member became %v, want it unchanged", got)
	}

	r.Hard.Commit = new(r.Last())
	if _, err := r.forcedCluster(); err == nil {
		t.Error("a removed member formed a new cluster")
	}
}
