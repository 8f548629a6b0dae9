package swap

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// The leader is lost, and one of the other two members is lagging. The newer of their logs takes the cluster back to
// etcd, while clients keep writing and watching. Users that were created or changed in Pontoon work as they did there.
func TestExportWithLaggingMember(t *testing.T) {
	c := startEtcd(t)
	killAll(c.members...)
	start(c.pontoon, c.members...)
	addUsers(t, c.members[0].client)
	rights := slices.Sorted(slices.Values(c.members[0].rights()))
	var followers []*member
	for _, m := range c.members {
		var err error
		m.client, err = m.connect("root", "root")
		harness.Must(t, err)
		status, err := m.client.Status(t.Context(), m.clientURL)
		harness.Must(t, err)
		if status.Leader != status.Header.MemberId {
			followers = append(followers, m)
		}
	}
	lagging := followers[0]
	lease, err := lagging.client.Grant(t.Context(), 600)
	harness.Must(t, err)
	leased, err := lagging.client.Put(t.Context(), "leased", "", clientv3.WithLease(lease.ID))
	harness.Must(t, err)
	watch := lagging.client.Watch(t.Context(), writePrefix, clientv3.WithPrefix())

	w := c.write()
	lagging.Kill()
	w.waitForProgress()
	killAll(slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == lagging })...)
	if slices.Compare(lagging.dryRunPosition(), followers[1].dryRunPosition()) >= 0 {
		t.Fatal("the dry run does not show that the member is lagging")
	}

	file := filepath.Join(t.TempDir(), "pontoon.db")
	c.run(pontoontest.Binary(t), "recover", "--data-dir", followers[1].dir, "--etcd-snapshot", file)
	for _, m := range c.members {
		harness.Must(t, os.RemoveAll(m.dir))
		c.run(c.etcdutl, append([]string{"snapshot", "restore", file}, m.identity()...)...)
	}
	start(c.etcd, c.members...)
	w.finish(c.members...)

	checkWatch(t, watch, leased.Header.Revision, len(lagging.revisions()))
	ttl, err := lagging.client.TimeToLive(t.Context(), lease.ID, clientv3.WithAttachedKeys())
	if err != nil || ttl.GrantedTTL != lease.TTL || len(ttl.Keys) != 1 {
		t.Errorf("the lease is %+v, %v; want a TTL of %d and one key", ttl, err, lease.TTL)
	}
	if got := slices.Sorted(slices.Values(lagging.rights())); !slices.Equal(got, rights) {
		t.Errorf("the rights in etcd are\n%q\nwant\n%q", got, rights)
	}
	_, err = lagging.connect("changed", "other")
	harness.Must(t, err)
}

// dryRunPosition returns the last term and the last index of a stopped member's log.
func (m *member) dryRunPosition() (position []int) {
	c := m.cluster
	c.Helper()
	out, err := exec.Command(pontoontest.Binary(c.T), "recover", "--data-dir", m.dir, "--dry-run").CombinedOutput()
	c.Logf("%s", out)
	harness.Must(c, err)
	for _, digits := range harness.Submatches(`last (?:term|index) (\d+)`, string(out)) {
		n, err := strconv.Atoi(digits)
		harness.Must(c, err)
		position = append(position, n)
	}
	return position
}
