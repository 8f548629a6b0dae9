package etcdapi

import (
	"errors"
	"net/http"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// When a login expires, its token is rejected, etcd's client logs in again, and its watches continue.
func TestClientOutlastsItsLogin(t *testing.T) {
	t.Parallel()
	const ttl = 2 * time.Second
	n := serve(t)
	n.server.access.LoginTTL = ttl
	ctx := t.Context()
	setup := n.dial(t, clientv3.Config{})
	err := errors.Join(
		errorOf(setup.UserAdd(ctx, "root", "p")), errorOf(setup.UserGrantRole(ctx, "root", "root")), errorOf(setup.AuthEnable(ctx)))
	if err != nil {
		t.Fatal(err)
	}
	c := n.dial(t, clientv3.Config{Username: "root", Password: "p"})
	login, err := c.Authenticate(ctx, "root", "p")
	if err != nil {
		t.Fatal(err)
	}
	earlier := c.Watch(ctx, "k", clientv3.WithRev(2))
	time.Sleep(ttl) // until all logins have expired

	if status, body := n.post(t, "/v3/kv/range", `{"key":"aw=="}`, "Authorization", login.Token); status != http.StatusUnauthorized {
		t.Errorf("with the expired token, a range returned %d %s, want status 401", status, body)
	}
	later := c.Watch(ctx, "k", clientv3.WithRev(2))
	if _, err := c.Put(ctx, "k", "v"); err != nil {
		t.Fatalf("Put returned %v, want no error", err)
	}
	for name, watch := range map[string]clientv3.WatchChan{"earlier": earlier, "later": later} {
		if r := <-watch; len(r.Events) != 1 {
			t.Errorf("the %s watch returned %v and error %v, want the put", name, r.Events, r.Err())
		}
	}
}
