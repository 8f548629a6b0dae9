package etcdapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"pontoon/internal/testing/poll"
)

// requireLogins enables authentication, and returns a client of the user root, whose password is "p".
func (n *testNode) requireLogins(t *testing.T) *clientv3.Client {
	t.Helper()
	ctx := t.Context()
	setup := n.dial(t, clientv3.Config{})
	err := errors.Join(
		errorOf(setup.UserAdd(ctx, "root", "p")), errorOf(setup.UserGrantRole(ctx, "root", "root")), errorOf(setup.AuthEnable(ctx)))
	if err != nil {
		t.Fatal(err)
	}
	return n.dial(t, clientv3.Config{Username: "root", Password: "p"})
}

// plainConn returns a connection without the logic of etcd's client, and a context for calls with a token.
func (n *testNode) plainConn(t *testing.T, token string) (context.Context, *grpc.ClientConn) {
	t.Helper()
	conn, err := grpc.NewClient(strings.TrimPrefix(n.url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	t.Cleanup(cancel)
	if token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
	}
	return ctx, conn
}

// watchWithToken opens a watch stream, with additional metadata.
func (n *testNode) watchWithToken(t *testing.T, token string, header ...string) rawWatch {
	t.Helper()
	ctx, conn := n.plainConn(t, token)
	stream, err := pb.NewWatchClient(conn).Watch(metadata.AppendToOutgoingContext(ctx, header...))
	if err != nil {
		t.Fatal(err)
	}
	return rawWatch{t, stream}
}

// wantRefusals checks that a stream refuses one watch after the other.
func (w rawWatch) wantRefusals(revision int, why error) {
	w.t.Helper()
	for range 2 {
		w.create(&pb.WatchCreateRequest{Key: []byte("k")})
		w.want(fmt.Sprintf("-1@%d created canceled 0 %q", revision, why.Error()))
	}
}

// A login that has expired, or is older than the setting, renews leases until the password changes, but does nothing else.
func TestExpiredLogin(t *testing.T) {
	t.Parallel()
	for name, ttlAtLogin := range map[string]time.Duration{"expired": time.Nanosecond, "older than the setting": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := serve(t)
			n.grant(t, 1)
			n.server.core.access.LoginTTL = ttlAtLogin
			login, err := n.requireLogins(t).Authenticate(t.Context(), "root", "p")
			if err != nil {
				t.Fatal(err)
			}
			n.server.core.access.LoginTTL = time.Minute
			ctx, conn := n.plainConn(t, login.Token)
			renew := func() error {
				stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
				if err != nil {
					return err
				}
				_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv returns the stream's error
				return errorOf(stream.Recv())
			}

			if err := renew(); err != nil {
				t.Errorf("a renewal returned %v, want no error", err)
			}
			if _, text := n.post(t, "/v3/lease/keepalive", `{"ID":"1"}`, "Authorization", login.Token); !strings.Contains(text, `"TTL"`) {
				t.Errorf("a renewal as JSON returned %s, want a TTL", text)
			}
			for _, path := range []string{"kv/range", "kv/put", "lease/grant", "lease/revoke", "lease/timetolive"} {
				if code, text := n.post(t, "/v3/"+path, `{}`, "Authorization", login.Token); code != http.StatusUnauthorized {
					t.Errorf("%s returned %d %s, want status 401", path, code, text)
				}
			}
			n.watchWithToken(t, login.Token).wantRefusals(1, rpctypes.ErrGRPCInvalidAuthToken)
			n.wantJSONRefusal(t, login.Token)

			root := n.dial(t, clientv3.Config{Username: "root", Password: "p"})
			if _, err := root.UserChangePassword(t.Context(), "root", "new"); err != nil {
				t.Fatal(err)
			}
			if err := renew(); !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
				t.Errorf("after a new password, a renewal returned %v, want %v", err, rpctypes.ErrGRPCInvalidAuthToken)
			}
		})
	}
}

func (n *testNode) wantJSONRefusal(t *testing.T, token string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, n.url+"/v3/watch", strings.NewReader(`{"create_request":{}}`))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", token)
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	line, err := bufio.NewReader(resp.Body).ReadString('\n')
	if !strings.Contains(line, `"cancel_reason"`) || !strings.Contains(line, rpctypes.ErrGRPCInvalidAuthToken.Error()) {
		t.Errorf("a JSON watch got %q and the error %v, want it to be canceled", line, err)
	}
}

// A client that cannot be identified also loses its watches instead of its stream, but does not learn the revision.
func TestWatchWithUnknownLogin(t *testing.T) {
	t.Parallel()
	n := serve(t)
	n.requireLogins(t)
	n.watchWithToken(t, "").wantRefusals(0, rpctypes.ErrGRPCUserEmpty)
	w := n.watchWithToken(t, "a.login.of.etcd")
	for range maxRefusals / 2 {
		w.wantRefusals(0, rpctypes.ErrGRPCInvalidAuthToken)
	}
	if _, err := w.Recv(); !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
		t.Errorf("after %d refusals, the stream returned %v, want its end", maxRefusals, err)
	}
}

// When a login expires, its token is rejected, etcd's client logs in again, and its watches continue.
func TestClientOutlastsItsLogin(t *testing.T) {
	t.Parallel()
	const ttl = 2 * time.Second
	n := serve(t)
	n.server.core.access.LoginTTL = ttl
	ctx := t.Context()
	c := n.requireLogins(t)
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
