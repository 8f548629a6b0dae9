package programs

import (
	"context"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// admin is the client with which TestLifetime controls and observes a cluster. It logs in by itself, because the
// library sends the expired login along with the password, which etcd 3.4 rejects.
type admin struct {
	*clientv3.Client
	t        *testing.T
	password string // of root; empty while authentication is disabled

	mu struct {
		sync.Mutex
		login  string
		issued time.Time
	}
}

// authorize adds a login that has not expired to the context.
func (a *admin) authorize(ctx context.Context) (context.Context, error) {
	if a.password == "" {
		return ctx, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.mu.issued) > shortLogin/4 {
		response, err := a.Authenticate(ctx, "root", a.password)
		if err != nil {
			return nil, err
		}
		a.mu.login = response.Token
		a.mu.issued = time.Now()
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, a.mu.login), nil
}

// attempt sends a request once.
func attempt[T any](a *admin, timeout time.Duration, send func(context.Context) (T, error)) (response T, err error) {
	ctx, cancel := context.WithTimeout(a.t.Context(), timeout)
	defer cancel()
	ctx, err = a.authorize(ctx)
	if err != nil {
		return response, err
	}
	return send(ctx)
}

// request repeats a request until it succeeds.
func request[T any](a *admin, send func(context.Context) (T, error)) T {
	a.t.Helper()
	began := time.Now()
	for {
		response, err := attempt(a, poll.Timeout/3, send)
		if err == nil || time.Since(began) > poll.Timeout {
			harness.Must(a.t, err)
			return response
		}
		time.Sleep(300 * time.Millisecond) // limits the load
	}
}

// keepBusy changes a key under busyPrefix until the test ends.
func (a *admin) keepBusy() {
	tick := func(ctx context.Context) (any, error) { return a.Put(ctx, busyPrefix+"counter", "tick") }
	for a.t.Context().Err() == nil {
		_, _ = attempt(a, 3*time.Second, tick) // fails during some events
		time.Sleep(500 * time.Millisecond)     // limits the load
	}
}

// put returns the revision of the write.
func (a *admin) put(key, value string) int64 {
	a.t.Helper()
	put := func(ctx context.Context) (*clientv3.PutResponse, error) { return a.Put(ctx, key, value) }
	return request(a, put).Header.Revision
}

// addRole gives a user a new role, which permits the keys under appPrefix.
func (a *admin) addRole(user, role string) {
	a.t.Helper()
	request(a, func(ctx context.Context) (any, error) { return a.RoleAdd(ctx, role) })
	request(a, func(ctx context.Context) (any, error) {
		rights := clientv3.PermissionType(clientv3.PermReadWrite)
		return a.RoleGrantPermission(ctx, role, appPrefix, clientv3.GetPrefixRangeEnd(appPrefix), rights)
	})
	request(a, func(ctx context.Context) (any, error) { return a.UserGrantRole(ctx, user, role) })
}
