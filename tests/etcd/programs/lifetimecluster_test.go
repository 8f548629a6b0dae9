package programs

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/internal/testing/poll"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

const (
	shortLogin = 8 * time.Second
	outageTime = 10 * time.Second
	password   = "secret" // of the users root and app

	appPrefix  = "/service/"         // the clients have rights only here; it is Patroni's default
	quietKey   = appPrefix + "quiet" // changes only during a check
	busyPrefix = appPrefix + "busy/" // changes all the time

	// ownPrefix has the locks and registrations of Pontoon's own clients. They start before the upgrade, and send a key
	// with a leading slash in the query, which older members reject.
	ownPrefix = "service/"
)

// life is a cluster of TestLifetime. Its name says how it is set up:
//
//	jwt   etcd's flags, a retention of 5 s, and users whose logins expire
//	open  the same without users
//	own   Pontoon's flags, TLS and a token
type life struct {
	*workspace
	plan
	name    string
	members *harness.Cluster
	asEtcd  []*launch.Member // has the members' flags; nil with Pontoon's flags
	secret  string           // file with the secret, with Pontoon's flags
	admin   *admin
	appEnv  []string // the clients' credentials
}

// startLife starts a cluster, and creates the clients' credentials.
func startLife(t *testing.T, name string, p plan) *life {
	l := &life{workspace: newWorkspace(t), plan: p, name: name, members: harness.NewCluster(t, 3)}
	s := l.members
	s.Binary = p.first
	s.Env = nil // keeps the default timeouts
	config := clientv3.Config{DialTimeout: poll.Timeout, Logger: zap.NewNop()}
	if name == "own" {
		l.secret = s.NewSecret()
		config.TLS = s.HTTP.Transport.(*http.Transport).TLSClientConfig.Clone()
	} else {
		l.asEtcd = l.newMembers(3, launch.TLS{}, "--auto-compaction-retention=5s", "--bcrypt-cost=4")
		useURLs(l.asEtcd, "http://", s)
	}
	for _, id := range s.IDs() {
		l.spawnMember(id)
		config.Endpoints = append(config.Endpoints, l.etcdURL(id))
	}
	l.waitHealthy(s.IDs()...)
	client, err := clientv3.New(config)
	l.must(err)
	t.Cleanup(func() { client.Close() })
	l.admin = &admin{Client: client, t: t}

	switch name {
	case "jwt":
		for _, user := range []string{"root", "app"} {
			request(l.admin, func(ctx context.Context) (any, error) { return l.admin.UserAdd(ctx, user, password) })
			l.admin.addRole(user, user)
		}
		request(l.admin, l.admin.AuthEnable)
		l.admin.password = password
		l.appEnv = []string{"APP_USER=app", "APP_PASSWORD=" + password}
	case "own":
		l.admin.password = s.RootToken(l.secret)
		token := l.pontoon("token", "create", "app", "--write", appPrefix, "--write", ownPrefix)
		l.appEnv = []string{"PONTOON_CA=" + l.file("own-ca.pem", l.pontoon("ca")), "PONTOON_TOKEN=" + token}
		l.file("pontoon.py", s.Output("help", "python"))
		l.file("pontoon.mjs", s.Output("help", "javascript"))
	}
	var busy sync.WaitGroup
	busy.Go(l.admin.keepBusy)
	t.Cleanup(busy.Wait)
	return l
}

// pontoon runs a command of the members' version with the secret, and returns its output.
func (l *life) pontoon(args ...string) string {
	l.Helper()
	env := []string{"PONTOON_SECRET_FILE=" + l.secret, "PONTOON_ENDPOINTS=" + l.endpoints(l.members.IDs())}
	return strings.TrimSpace(l.output(harness.Command(l.dir, env, l.members.Binary, args...)))
}

func (l *life) etcdURL(id int) string {
	url := l.members.Members[id-1].EtcdURL
	if l.members.TLS {
		return "https://" + harness.Address(url)
	}
	return url
}

// endpoints returns the URLs at which the clients reach these members, separated by commas.
func (l *life) endpoints(ids []int) string {
	var urls []string
	for _, id := range ids {
		if l.asEtcd == nil {
			urls = append(urls, l.members.ClientURL(id))
		} else {
			urls = append(urls, l.etcdURL(id))
		}
	}
	return strings.Join(urls, ",")
}

func (l *life) spawnMember(id int, flags ...string) {
	s := l.members
	if l.asEtcd == nil {
		s.Spawn(id, flags...)
		return
	}
	args := append(l.asEtcd[id-1].Args(), flags...)
	if l.name == "jwt" { // for HS256, any file is a key
		args = append(args, fmt.Sprintf("--auth-token=jwt,priv-key=%s,sign-method=HS256,ttl=%v", l.pair, l.login))
	}
	if *realEtcd == "" {
		args = slices.Insert(args, 0, "etcd")
	}
	s.Run(id, exec.Command(s.Binary, args...)).URL = l.etcdURL(id)
}

func (l *life) waitHealthy(ids ...int) {
	l.Helper()
	path := "/health" // etcd 3.4 does not have /readyz
	if l.asEtcd == nil {
		path = "/readyz"
	}
	for _, id := range ids {
		l.members.Procs[id].WaitForStatus(http.StatusOK, http.MethodGet, path, "")
	}
}

func (l *life) startMember(id int, flags ...string) {
	l.Helper()
	l.spawnMember(id, flags...)
	l.waitHealthy(id)
}

// stopMember does not check the exit code, because etcd has none after a signal.
func (l *life) stopMember(id int) {
	l.members.Procs[id].Signal(syscall.SIGTERM)
	l.members.Procs[id].Wait()
}

func (l *life) status(id int) *clientv3.StatusResponse {
	l.Helper()
	return request(l.admin, func(ctx context.Context) (*clientv3.StatusResponse, error) {
		return l.admin.Status(ctx, l.etcdURL(id))
	})
}

// roles returns the leader and a follower.
func (l *life) roles() (leader, follower int) {
	l.Helper()
	poll.Until(l, "a leader", func() bool {
		leader = 1 + slices.IndexFunc(l.members.IDs(), func(id int) bool {
			status := l.status(id)
			return status.Leader == status.Header.MemberId
		})
		return leader > 0
	})
	return leader, leader%3 + 1
}

// age compacts all changes so far, and waits until all short logins so far have expired.
func (l *life) age() {
	l.admin.put("/other", "") // a watch can still resume at the compacted revision itself
	revision := l.admin.put("/other", "")
	request(l.admin, func(ctx context.Context) (any, error) {
		response, err := l.admin.Compact(ctx, revision)
		if errors.Is(err, rpctypes.ErrCompacted) { // by an earlier attempt, or automatically
			return nil, nil
		}
		return response, err
	})
	time.Sleep(shortLogin + time.Second)
}

func (l *life) upgrade() {
	l.members.Binary = l.last
	l.restart()
	time.Sleep(3 * time.Second) // the feature level rises after the last member has started
}

func (l *life) killLeader() {
	leader, _ := l.roles()
	l.members.Kill(leader)
	l.admin.put("/other", "") // waits for the next leader
	l.startMember(leader)
}

func (l *life) restart() {
	for _, id := range l.members.IDs() {
		l.stopMember(id)
		l.startMember(id)
		time.Sleep(2 * time.Second) // lets the clients reconnect, as an operator would
	}
}

// outage freezes the leader and a follower. Their connections stay open, as in a network partition.
func (l *life) outage() {
	leader, follower := l.roles()
	l.members.Procs[leader].Signal(syscall.SIGSTOP)
	l.members.Procs[follower].Signal(syscall.SIGSTOP)
	time.Sleep(outageTime)
	l.members.Procs[leader].Signal(syscall.SIGCONT)
	l.members.Procs[follower].Signal(syscall.SIGCONT)
	l.waitHealthy(l.members.IDs()...)
}

// changeRole changes the clients' rights. They never lack one that they need.
func (l *life) changeRole() {
	switch l.name {
	case "jwt":
		l.admin.addRole("app", "app2")
		request(l.admin, func(ctx context.Context) (any, error) { return l.admin.UserRevokeRole(ctx, "app", "app") })
	case "own":
		l.pontoon("token", "update", "app", "--write", appPrefix, "--write", ownPrefix, "--read", "/more/")
	}
}

// replaceFollower replaces a follower with an empty member at the same addresses.
func (l *life) replaceFollower() {
	_, id := l.roles()
	old := l.status(id).Header.MemberId
	l.stopMember(id)
	if l.asEtcd == nil {
		l.members.DeleteData(id)
		l.startMember(id, "--replace")
		return
	}
	request(l.admin, func(ctx context.Context) (any, error) { return l.admin.MemberRemove(ctx, old) })
	request(l.admin, func(ctx context.Context) (any, error) { return l.admin.MemberAdd(ctx, []string{l.members.Peer(id)}) })
	l.must(os.RemoveAll(l.asEtcd[id-1].Dir))
	l.asEtcd[id-1].Joins = true
	l.startMember(id)
}
