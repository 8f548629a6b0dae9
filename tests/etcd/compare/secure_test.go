package compare

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// user is the common name in the clients' certificate. It is not root, so its permissions have to be checked.
const user = "app"

// Production clusters use TLS for clients and peers, and authenticate their clients.
func TestSecure(t *testing.T) {
	const requests = 40_000
	compare(t, 3, func(c *cluster) {
		c.certificate = launch.NewCertificate(c.T, c.TempDir(), x509.Certificate{Subject: pkix.Name{CommonName: user}})
		c.start(3)
		c.enableAuth()
		c.writeAll(10_000, 128)

		before := cpuSeconds(c.members...)
		c.benchmark(c.members, "put --key-space-size=10000 --val-size=128 --total=%d --clients=128 --conns=4", requests).wait()
		c.report("TLS and authentication: CPU time per write", (cpuSeconds(c.members...)-before)*1e6/requests, "µs")
		c.report("TLS and authentication: CPU use with 5,000 idle watch streams", c.idleWatchesPercent(), "%")
	})
}

// enableAuth lets the user read and write all keys, and checks that each member denies it the rights of root.
func (c *cluster) enableAuth() {
	ctx := c.Context()
	client := c.members[0].Client
	must := func(_ any, err error) { harness.Must(c, err) }
	for _, name := range []string{"root", user} {
		must(client.UserAdd(ctx, name, rand.Text()))
		must(client.RoleAdd(ctx, name))
		must(client.UserGrantRole(ctx, name, name))
	}
	must(client.RoleGrantPermission(ctx, user, "\x00", "\x00", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(client.AuthEnable(ctx))
	for _, m := range c.members {
		m.WaitForReads()
		if _, err := m.Client.UserList(ctx); err == nil {
			c.Fatalf("member %d lets %s list the users, want an error", m.id, user)
		}
	}
}

// idleWatchesPercent opens 5,000 streams with one watch each, and returns the percentage of one CPU that all members
// then use together.
func (c *cluster) idleWatchesPercent() float64 {
	const seconds = 15
	request := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("key")}}
	var streams []pb.Watch_WatchClient
	for i := range 50 {
		m := c.members[i%len(c.members)]
		client := pb.NewWatchClient(c.connect([]*member{m}).ActiveConnection())
		for range 100 {
			stream, err := client.Watch(c.Context())
			harness.Must(c, err)
			harness.Must(c, stream.Send(&pb.WatchRequest{RequestUnion: request}))
			c.wantEvents(stream, 0)
			streams = append(streams, stream)
		}
	}

	// Exclude one-time work from the measurement: writing the first backups and opening the streams.
	if c.store == pontoon {
		for _, m := range c.members {
			c.waitLong("the first backup", m.hasWrittenBackup)
		}
	}
	time.Sleep(3 * time.Second)
	before := cpuSeconds(c.members...)
	time.Sleep(seconds * time.Second)
	used := cpuSeconds(c.members...) - before

	c.put("key", "value")
	for _, stream := range streams {
		c.wantEvents(stream, 1)
	}
	return 100 * used / seconds
}

func (c *cluster) wantEvents(stream pb.Watch_WatchClient, want int) {
	c.Helper()
	response, err := stream.Recv()
	harness.Must(c, err)
	if response.Canceled || len(response.Events) != want {
		c.Fatalf("a watch received %v, want %d events", response, want)
	}
}
