package swap

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.uber.org/zap"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// loseMajority kills all members once the first one has all writes, and forgets the others.
func (w *writers) loseMajority() (survivor *member) {
	w.Helper()
	survivor = w.members[0]
	w.finish(survivor)
	killAll(w.members...)
	w.members = w.members[:1]
	return survivor
}

// checkRecovered checks that the only member has all writes, and that its cluster can grow again.
func (w *writers) checkRecovered() {
	w.Helper()
	survivor := w.members[0]
	survivor.WaitReady()
	if roster := survivor.roster(); len(roster) != 1 {
		w.Fatalf("the members are %q; want only %s", roster, survivor.Name)
	}
	w.promote(w.addLearner(w.pontoon))
	w.check(w.members...)

	// A recovery may skip revisions, so later writes are checked separately.
	_, err := survivor.Client.Delete(w.Context(), writePrefix, clientv3.WithPrefix())
	harness.Must(w, err)
	w.write().finish(w.members...)
}

// --force-new-cluster works on etcd's directory, but only if the majority is really lost.
func TestForceNewCluster(t *testing.T) {
	c := startEtcd(t)
	first := c.members[0]
	w := c.write()
	first.stop()
	first.Launch(c.pontoon, "--force-new-cluster")
	if code := first.Wait(); code == 0 || !strings.Contains(first.Stderr(), "form a majority") {
		t.Fatalf("exit code %d; want a refusal, because a majority is running", code)
	}
	launch.Start(c.etcd, first)

	w.loseMajority()
	first.Launch(c.pontoon, "--force-new-cluster")
	first.WaitReady()
	first.Kill()
	first.Launch(c.pontoon, "--force-new-cluster") // operators often leave the flag set
	w.checkRecovered()
}

// pontoon recover takes the same --data-dir as etcd.
func TestRecover(t *testing.T) {
	c := startEtcd(t)
	w := c.write()
	w.swapAll()
	survivor := w.loseMajority()
	c.run(pontoontest.Binary(t), "recover", "--data-dir", survivor.Dir)
	survivor.Launch(c.pontoon)
	w.checkRecovered()
}

// A snapshot is restored on one member at a time, while the others are still running. etcdutl derives the same IDs as
// before from the URLs and the token, but the restored members must not rejoin the old cluster. In the second round,
// the old cluster is itself the result of a restore.
func TestRollingRestore(t *testing.T) {
	c := startEtcd(t)
	w := c.write()
	w.swapAll()
	w.finish(c.members...)
	first := c.members[0]

	for range 2 {
		want := first.revisions()
		file := first.saveSnapshot()

		discarded := c.write()
		first.restore(file)
		first.waitForLog("restore it on every member")
		discarded.finish(c.members[1:]...)
		if first.Ready() {
			t.Fatal("the restored member is ready, although a majority has the old data")
		}

		for _, m := range c.members[1:] {
			m.restore(file)
			m.WaitReady()
		}
		for _, m := range c.members {
			if got := m.revisions(); !maps.Equal(got, want) {
				t.Fatalf("the %d keys of %s differ from the %d in the snapshot", len(got), m.Name, len(want))
			}
		}
		c.write().finish(c.members...)
	}
}

// restore stops Pontoon, replaces the data directory with a snapshot, and starts Pontoon again. It does not wait.
func (m *member) restore(file string) {
	m.cluster.Helper()
	m.Stop()
	m.replaceData(file)
	m.Launch(m.cluster.pontoon)
}

// restoreEtcd restores a snapshot on stopped members, starts etcd on them, and waits until they are ready.
func (c *cluster) restoreEtcd(file string, members ...*member) {
	c.Helper()
	for _, m := range members {
		m.replaceData(file)
	}
	launch.Start(c.etcd, members...)
}

// replaceData replaces the data directory of a stopped member with a snapshot.
func (m *member) replaceData(file string) {
	c := m.cluster
	c.Helper()
	harness.Must(c, os.RemoveAll(m.Dir))
	m.Restore(c.etcdutl, file)
}

// saveSnapshot does what etcdctl snapshot save does.
func (m *member) saveSnapshot() (file string) {
	c := m.cluster
	c.Helper()
	file = filepath.Join(c.TempDir(), "snapshot.db")
	_, err := snapshot.NewV3(zap.NewNop()).Save(c.Context(), m.ClientConfig("", ""), file)
	harness.Must(c, err)
	return file
}
