package mirror

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// callTimeout is how long a member that hangs can delay the mirror.
const callTimeout = 5 * time.Second

// Endpoint specifies how to reach a cluster's etcd API. The credentials must give access to all keys.
type Endpoint struct {
	Addresses      []string      // of at least one member, as HOST:PORT
	TLS            *tls.Config   // nil without TLS
	User, Password string        // for etcd; optional
	Token          string        // for Pontoon; optional
	Timeout        time.Duration // per call; zero means callTimeout, and only tests set it
}

// cluster sends all calls to one member, and switches to the next one after a failure. Unlike etcd's client, it never
// retries a call, and its errors show why a connection has failed. It is safe for concurrent use.
type cluster struct {
	pb.KVClient
	pb.LeaseClient
	name     string // "source" or "target"
	endpoint Endpoint
	members  []*grpc.ClientConn
	current  atomic.Uint64          // index into members, modulo len(members)
	login    atomic.Pointer[string] // the token from the last login, or nil before the first
}

// connect returns a cluster without waiting for its members.
func connect(name string, e Endpoint) (*cluster, error) {
	c := &cluster{name: name, endpoint: e}
	c.KVClient = pb.NewKVClient(c)
	c.LeaseClient = pb.NewLeaseClient(c)
	security := insecure.NewCredentials()
	if e.TLS != nil {
		security = credentials.NewTLS(e.TLS)
	}
	// The delay between attempts does not grow, because a new target's leases are already counting down.
	reconnect := backoff.Config{BaseDelay: DefaultTick, Multiplier: 1, MaxDelay: DefaultTick}
	for _, address := range e.Addresses {
		member, err := grpc.NewClient("passthrough:///"+address,
			grpc.WithTransportCredentials(security),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 5 * time.Second}),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 3 * callTimeout, Timeout: 3 * callTimeout}),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
		if err != nil {
			c.close()
			return nil, fmt.Errorf("invalid address %q: %w", address, err)
		}
		c.members = append(c.members, member)
	}
	return c, nil
}

func (c *cluster) close() {
	for _, member := range c.members {
		_ = member.Close() // it fails only if it is already closed
	}
}

// header returns the ID and the current revision of the cluster.
func (c *cluster) header(ctx context.Context) (*pb.ResponseHeader, error) {
	resp, err := c.Range(ctx, &pb.RangeRequest{Key: firstKey, CountOnly: true})
	return resp.GetHeader(), err
}

// requiresAuth reports whether the cluster has authentication enabled.
func (c *cluster) requiresAuth(ctx context.Context) (bool, error) {
	resp, err := pb.NewAuthClient(c).AuthStatus(ctx, &pb.AuthStatusRequest{})
	switch status.Code(err) {
	case codes.PermissionDenied: // some versions of etcd allow only root to make this call
		return true, nil
	case codes.Unimplemented: // before etcd 3.5; a login succeeds only if authentication is enabled
		return c.login.Load() != nil, nil
	}
	return resp.GetEnabled(), err
}

// probe checks that at least one member responds.
func (c *cluster) probe(ctx context.Context) (err error) {
	for range c.members {
		if _, err = c.header(ctx); !isTemporary(err) {
			break
		}
	}
	return err
}

// checkMembers checks that all members that respond belong to one cluster. If etcd members are restored with different
// values of --initial-cluster, they form separate clusters, and only one would receive the changes.
func (c *cluster) checkMembers(ctx context.Context) error {
	ids := map[uint64]bool{}
	for _, member := range c.members {
		short, cancel := context.WithTimeout(ctx, time.Second)
		if short, err := c.authenticate(short, member); err == nil {
			if resp, err := pb.NewKVClient(member).Range(short, &pb.RangeRequest{Key: firstKey, CountOnly: true}); err == nil {
				ids[resp.Header.ClusterId] = true
			}
		}
		cancel()
	}
	if len(ids) > 1 {
		return fmt.Errorf("the %s's URLs belong to different clusters; check them, and check that all its members "+
			"were started with the same list of members", c.name)
	}
	return nil
}

// Invoke implements grpc.ClientConnInterface.
func (c *cluster) Invoke(ctx context.Context, method string, req, resp any, o ...grpc.CallOption) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.endpoint.Timeout, callTimeout))
	defer cancel()
	member, failed := c.pick()
	ctx, err := c.authenticate(ctx, member)
	if err != nil {
		return failed(err)
	}
	return failed(member.Invoke(ctx, method, req, resp, o...))
}

// NewStream implements grpc.ClientConnInterface.
func (c *cluster) NewStream(
	ctx context.Context, d *grpc.StreamDesc, method string, o ...grpc.CallOption,
) (grpc.ClientStream, error) {
	member, failed := c.pick()
	ctx, err := c.authenticate(ctx, member)
	if err != nil {
		return nil, failed(err)
	}
	s, err := member.NewStream(ctx, d, method, o...)
	return stream{s, failed}, failed(err)
}

// stream handles errors in the same way as Invoke.
type stream struct {
	grpc.ClientStream
	failed func(error) error
}

func (s stream) SendMsg(m any) error { return s.failed(s.ClientStream.SendMsg(m)) }
func (s stream) RecvMsg(m any) error { return s.failed(s.ClientStream.RecvMsg(m)) }

// pick returns the member for a call, and a function through which the call's errors must pass.
func (c *cluster) pick() (member *grpc.ClientConn, failed func(error) error) {
	current := c.current.Load()
	return c.members[current%uint64(len(c.members))], func(err error) error {
		if err == nil {
			return nil
		}
		if c.endpoint.User != "" && isAny(err, rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision) {
			c.login.Store(nil)
			err = status.Error(codes.Unavailable, "the login has expired")
		}
		err = &callError{c.name, err}
		if isTemporary(err) && status.Code(err) != codes.Canceled {
			c.current.CompareAndSwap(current, current+1)
		}
		return err
	}
}

// authenticate returns the context for a call, and logs in first if necessary.
func (c *cluster) authenticate(ctx context.Context, member *grpc.ClientConn) (context.Context, error) {
	// Without this header, a watch would wait forever on a member that is isolated from the others.
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	token := c.endpoint.Token
	if login := c.login.Load(); login != nil {
		token = *login
	} else if c.endpoint.User != "" {
		user := &pb.AuthenticateRequest{Name: c.endpoint.User, Password: c.endpoint.Password}
		resp, err := pb.NewAuthClient(member).Authenticate(ctx, user)
		if errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) { // but it may be enabled later
			return ctx, nil
		}
		if err != nil {
			return nil, err
		}
		token = resp.Token
		c.login.Store(&resp.Token)
	}
	if token == "" {
		return ctx, nil
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token), nil
}
