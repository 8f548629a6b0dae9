// Package swap replaces the members of real etcd clusters with Pontoon, with the same flags and data directories, while
// clients are writing.
package swap

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

var (
	etcdFlag    = flag.String("etcd", "", "absolute `path` of etcd, with etcdutl next to it (default: the version in go.mod)")
	upgradeFlag = flag.String("upgrade-from", "", "absolute `path` of an older etcd that creates the clusters")
)

// cluster is a cluster whose members run etcd or Pontoon.
type cluster struct {
	*testing.T
	etcd, etcdutl, pontoon string   // paths of the binaries
	firstEtcd              string   // path of the binary that creates the cluster; it differs from etcd only with -upgrade-from
	flags                  []string // for all members
	tls                    launch.TLS
	members                []*member
}

type member struct {
	*launch.Member
	cluster *cluster
}

// newCluster prepares a cluster without members, and lets the test run in parallel with others.
func newCluster(t *testing.T, flags ...string) *cluster {
	t.Helper()
	t.Parallel()
	return newSerialCluster(t, flags...)
}

// newSerialCluster is like newCluster, but no other test runs at the same time.
func newSerialCluster(t *testing.T, flags ...string) *cluster {
	t.Helper()
	c := &cluster{T: t, flags: flags, pontoon: filepath.Join(t.TempDir(), "etcd")}
	harness.Must(t, os.Symlink(pontoontest.Binary(t), c.pontoon))
	if *etcdFlag != "" {
		c.etcd = *etcdFlag
		c.etcdutl = filepath.Join(filepath.Dir(c.etcd), "etcdutl")
	} else {
		c.etcd = launch.Tool(t, launch.Etcd)
		c.etcdutl = launch.Tool(t, launch.Etcdutl)
	}
	c.firstEtcd = cmp.Or(*upgradeFlag, c.etcd)
	return c
}

// startEtcd starts an etcd cluster with three members.
func startEtcd(t *testing.T, flags ...string) *cluster {
	t.Helper()
	c := newCluster(t, flags...)
	c.create(3)
	return c
}

// run runs a command that must succeed, and returns its output.
func (c *cluster) run(program string, args ...string) string {
	c.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		c.Fatalf("the command %s %q failed: %v\n%s", program, args, err, out)
	}
	return string(out)
}

// create starts n members with etcd. With -upgrade-from, it starts them with the older version, and then upgrades them.
func (c *cluster) create(n int) {
	c.Helper()
	c.bootstrap(n)
	for _, m := range c.members {
		m.saveSnapshot() // makes etcd commit the member list to its database, so killing etcd does not lose the list
	}
	if c.firstEtcd != c.etcd {
		c.restart()
	}
}

// bootstrap starts n members with firstEtcd.
func (c *cluster) bootstrap(n int) {
	c.Helper()
	for range n {
		c.newMember()
	}
	launch.Bootstrap(c.members...)
	launch.Start(c.firstEtcd, c.members...)
}

// restart restarts one member after another with etcd. With -upgrade-from, this is an upgrade.
func (c *cluster) restart() {
	c.Helper()
	c.waitForClusterVersion()
	for _, m := range c.members {
		m.stop()
		launch.Start(c.etcd, m)
	}
	c.waitForClusterVersion()
}

// waitForClusterVersion waits until all members have agreed to use the minor version of their binary.
func (c *cluster) waitForClusterVersion() {
	c.Helper()
	for _, m := range c.members {
		poll.Until(c, "the cluster version of "+m.Name, func() bool {
			minors := harness.Submatches(`"3\.(\d+)\.`, m.Get(m.ClientURL+"/version")) // of the server, then of the cluster
			return len(minors) >= 2 && minors[0] == minors[1]
		})
	}
}

func (c *cluster) newMember() *member {
	c.Helper()
	m := &member{launch.NewMember(c.T, c.tls, c.flags...), c}
	c.members = append(c.members, m)
	return m
}

// placeLeader exchanges two entries of c.members so that the leader is at the given position, counting from 1.
func (c *cluster) placeLeader(position int) {
	c.Helper()
	if position < 1 || position > len(c.members) {
		c.Fatalf("the leader's position must be between 1 and %d, not %d", len(c.members), position)
	}
	leader := launch.Leader(c.members...)
	c.members[leader], c.members[position-1] = c.members[position-1], c.members[leader]
}

// addLearner adds a learner through the first member, and starts it with a binary.
func (c *cluster) addLearner(binary string) *member {
	c.Helper()
	m := c.newMember()
	launch.Join(c.members...)
	c.retry("add a learner", func(ctx context.Context) error {
		_, err := c.members[0].Client.MemberAddAsLearner(ctx, []string{m.PeerURL})
		return err
	})
	m.Launch(binary)
	m.WaitForReads(clientv3.WithSerializable()) // a learner serves no others
	return m
}

// promote promotes a learner through the first member.
func (c *cluster) promote(m *member) {
	c.Helper()
	id := c.idOf(m)
	c.retry("promote "+m.Name, func(ctx context.Context) error {
		_, err := c.members[0].Client.MemberPromote(ctx, id)
		return err
	})
	m.WaitReady()
}

// remove removes a member through the first of the others.
func (c *cluster) remove(m *member) {
	c.Helper()
	c.members = slices.DeleteFunc(c.members, func(other *member) bool { return other == m })
	id := c.idOf(m)
	c.retry("remove "+m.Name, func(ctx context.Context) error {
		_, err := c.members[0].Client.MemberRemove(ctx, id)
		return err
	})
}

// idOf looks a member up in the first member's list.
func (c *cluster) idOf(m *member) uint64 {
	c.Helper()
	for _, listed := range c.members[0].list().Members {
		if slices.Contains(listed.PeerURLs, m.PeerURL) {
			return listed.ID
		}
	}
	c.Fatalf("%s is not in the member list", m.Name)
	return 0
}

// retry repeats a request until it succeeds. For example, etcd rejects membership changes in its first five seconds.
func (c *cluster) retry(what string, request func(context.Context) error) {
	c.Helper()
	logged := ""
	poll.Until(c, "a successful attempt to "+what, func() bool {
		ctx, cancel := context.WithTimeout(c.Context(), 10*time.Second)
		defer cancel()
		err := request(ctx)
		if err != nil && err.Error() != logged {
			logged = err.Error()
			c.Logf("could not %s yet: %v", what, err)
		}
		return err == nil
	})
}

// killAll kills members at the same time, so that none of them can finish what another has begun.
func killAll(members ...*member) {
	for _, m := range members {
		m.Signal(syscall.SIGKILL)
	}
	for _, m := range members {
		m.Wait()
	}
}

// stop is like Process.Stop, but accepts any exit code, because etcd ends by sending the signal to itself again.
func (m *member) stop() {
	m.Signal(syscall.SIGTERM)
	m.Wait()
}

// swap stops etcd and starts Pontoon. It does not wait.
func (m *member) swap() {
	m.stop()
	m.Launch(m.cluster.pontoon)
}

// wasToldToExit reports whether etcd has logged the response with which Pontoon makes it exit.
func (m *member) wasToldToExit() bool {
	return strings.Contains(m.Stderr(), "the member has been permanently removed from the cluster")
}

// waitForEtcdExit waits until etcd has exited because Pontoon has taken over.
func (m *member) waitForEtcdExit() {
	m.cluster.Helper()
	code := m.Wait()
	if !m.wasToldToExit() {
		m.cluster.Fatalf("%s has exited with code %d, but not because Pontoon has taken over", m.Name, code)
	}
}

func (m *member) waitForLog(text string) {
	m.cluster.Helper()
	m.WaitFor("to log "+text, func() bool { return strings.Contains(m.Stderr(), text) })
}

// list returns the member list.
func (m *member) list() (list *clientv3.MemberListResponse) {
	m.cluster.Helper()
	m.cluster.retry("list the members", func(ctx context.Context) (err error) {
		list, err = m.Client.MemberList(ctx)
		return err
	})
	return list
}

// roster describes the member list.
func (m *member) roster() (lines []string) {
	m.cluster.Helper()
	for _, e := range m.list().Members {
		lines = append(lines, fmt.Sprintf("%x %s %s %s learner=%v", e.ID, e.Name, e.PeerURLs, e.ClientURLs, e.IsLearner))
	}
	slices.Sort(lines)
	return lines
}
