package swap

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// The leader is lost, and one of the other two members is lagging. The newer of their logs is used to go back to etcd
// while clients keep writing and watching. Users that were created or changed in Pontoon work as they did there.
func TestExportWithLaggingMember(t *testing.T) {
	c := startEtcd(t)
	killAll(c.members...)
	launch.Start(c.pontoon, c.members...)
	addUsers(t, c.members[0].Client)
	rights := slices.Sorted(slices.Values(c.members[0].rights()))
	var followers []*member
	for _, m := range c.members {
		var err error
		m.Client, err = m.Connect("root", "root")
		harness.Must(t, err)
		status, err := m.Client.Status(t.Context(), m.ClientURL)
		harness.Must(t, err)
		if status.Leader != status.Header.MemberId {
			followers = append(followers, m)
		}
	}
	lagging := followers[0]
	lease, err := lagging.Client.Grant(t.Context(), 600)
	harness.Must(t, err)
	leased, err := lagging.Client.Put(t.Context(), "leased", "", clientv3.WithLease(lease.ID))
	harness.Must(t, err)
	watch := lagging.Client.Watch(t.Context(), writePrefix, clientv3.WithPrefix())

	w := c.write()
	lagging.Kill()
	w.waitForProgress()
	killAll(slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == lagging })...)
	if compareLogs(lagging, followers[1]) >= 0 {
		t.Fatal("the dry run does not show that the member is lagging")
	}

	followers[1].exportTo(c.members...)
	launch.Start(c.etcd, c.members...)
	w.finish(c.members...)

	checkWatch(t, watch, leased.Header.Revision, len(lagging.revisions()))
	ttl, err := lagging.Client.TimeToLive(t.Context(), lease.ID, clientv3.WithAttachedKeys())
	if err != nil || ttl.GrantedTTL != lease.TTL || len(ttl.Keys) != 1 {
		t.Errorf("the lease is %+v, %v; want a TTL of %d and one key", ttl, err, lease.TTL)
	}
	if got := slices.Sorted(slices.Values(lagging.rights())); !slices.Equal(got, rights) {
		t.Errorf("the rights in etcd are\n%q\nwant\n%q", got, rights)
	}
	_, err = lagging.Connect("changed", "other")
	harness.Must(t, err)
}

// The operator goes back before the last swap, and misses the member that still runs etcd. Its log has a higher term
// than the restored ones, so it would win an election.
func TestExportWithLeftoverEtcd(t *testing.T) {
	c := newCluster(t, "--initial-cluster-token=etcd-cluster") // etcdutl's default
	c.create(3)
	c.swapMajority(1)
	leftover := c.members[2]
	c.members = c.members[:2]
	w := c.write()
	w.waitForProgress()
	killAll(c.members...)
	slices.MaxFunc(c.members, compareLogs).exportTo(c.members...)

	leftover.Launch(c.etcd)
	c.members[0].Launch(c.etcd)
	c.checkKeepRunning(leftover, c.members[0])
	if leftover.Ready() {
		t.Fatal("the leftover member has formed a majority with a restored one, want it to be rejected")
	}
	launch.Start(c.etcd, c.members[1])
	w.finish(c.members...)
}

// exportTo exports m's data, and restores it on stopped members with the command that the export prints.
func (m *member) exportTo(members ...*member) {
	c := m.cluster
	c.Helper()
	file := filepath.Join(c.TempDir(), "pontoon.db")
	out := c.run(pontoontest.Binary(c.T), "etcd", "export", "--data-dir", m.Dir, file)
	commands := harness.Submatches(`etcdutl (snapshot restore .*)`, strings.ReplaceAll(out, "\\\n", ""))
	if len(commands) != 1 {
		c.Fatalf("the export printed %d restore commands, want 1:\n%s", len(commands), out)
	}

	for _, target := range members {
		restored := filepath.Join(target.Dir, "restored")
		placeholders := map[string]string{
			"DIR":          restored,
			"NAME":         target.Name,
			"URL":          target.PeerURL,
			"NAME=URL,...": target.InitialCluster,
		}
		var args []string
		for arg := range strings.FieldsSeq(commands[0]) {
			args = append(args, cmp.Or(placeholders[arg], arg))
		}
		c.run(c.etcdutl, args...)

		current := filepath.Join(target.Dir, "member")
		harness.Must(c, os.Rename(current, current+".~1~"))
		harness.Must(c, os.Rename(filepath.Join(restored, "member"), current))
	}
}

// dryRunPosition returns the last term and the last index of a stopped member's log.
func (m *member) dryRunPosition() (position []int) {
	c := m.cluster
	c.Helper()
	out := c.run(pontoontest.Binary(c.T), "etcd", "export", "--data-dir", m.Dir, "--dry-run")
	for _, digits := range harness.Submatches(`last (?:term|index) (\d+)`, out) {
		n, err := strconv.Atoi(digits)
		harness.Must(c, err)
		position = append(position, n)
	}
	return position
}

// checkWatch checks that a watch returns the n revisions that follow the given revision, in order.
func checkWatch(t *testing.T, watch clientv3.WatchChan, after int64, n int) {
	t.Helper()
	for last := after + int64(n); after < last; {
		select {
		case resp, open := <-watch:
			if !open || resp.Err() != nil {
				t.Fatalf("the watch has ended after revision %d: %v", after, resp.Err())
			}
			for _, e := range resp.Events {
				if e.Kv.ModRevision != after+1 {
					t.Fatalf("the watch returned revision %d after %d", e.Kv.ModRevision, after)
				}
				after++
			}
		case <-time.After(poll.Timeout):
			t.Fatalf("the watch returned nothing after revision %d", after)
		}
	}
}
