package etcd

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"pontoon/internal/access"
	"pontoon/internal/errs"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/conns"
	"pontoon/kv"
)

// call is what is known about a call before its message is read, both for gRPC and for JSON.
type call struct {
	access.Credentials
	path           string
	holder         string // see access.Caller.Holder; empty if its sender was not identified before the message was read
	requiresLeader bool   // the client prefers an error to waiting for a leader
}

type callKey struct{}

func callOf(ctx context.Context) *call { return ctx.Value(callKey{}).(*call) }

// withJSONCall returns the context for a call by JSON.
func withJSONCall(r *http.Request) context.Context {
	return context.WithValue(r.Context(), callKey{}, &call{
		Credentials: access.Credentials{
			Authorization: authorization(r.Header.Get(rpctypes.TokenFieldNameGRPC), r.Header["Authorization"]),
			TLS:           conns.TLSState(r.Context()),
			Addr:          r.RemoteAddr,
		},
		path:           r.URL.Path,
		requiresLeader: r.Header.Get(rpctypes.MetadataRequireLeaderKey) == rpctypes.MetadataHasLeader,
	})
}

// withCall returns the context for a gRPC call. If tap has already created one, it is ctx itself.
func withCall(ctx context.Context, path string) context.Context {
	if ctx.Value(callKey{}) != nil {
		return ctx
	}
	c := &call{path: path}
	if p, ok := peer.FromContext(ctx); ok {
		conn := p.AuthInfo.(connInfo).Conn.(*rpcConn)
		if conn.caller != nil {
			return onBehalfOf{ctx, conn.caller}
		}
		c.TLS, c.Addr = conn.tls, p.Addr.String()
	}
	first := func(name string) []string {
		values := metadata.ValueFromIncomingContext(ctx, name)
		return values[:min(len(values), 1)]
	}
	token := strings.Join(first(rpctypes.TokenFieldNameGRPC), "")
	c.Authorization = authorization(token, first(rpctypes.TokenFieldNameSwagger))
	c.requiresLeader = strings.Join(first(rpctypes.MetadataRequireLeaderKey), "") == rpctypes.MetadataHasLeader
	return context.WithValue(ctx, callKey{}, c)
}

// authorization returns the header Authorization in the form that package access expects. etcd's clients send the token
// in another header, or without the word Bearer.
func authorization(token string, header []string) []string {
	if token == "" && len(header) > 0 {
		token = header[0]
	}
	if token != "" && !strings.Contains(token, " ") {
		return []string{"Bearer " + token}
	}
	return header
}

// client returns the sender of a call before it is identified.
func (s *Server) client(ctx context.Context) *access.Caller {
	return &access.Caller{Credentials: callOf(ctx).Credentials, Access: s.access}
}

// authorize identifies the sender of a call, and checks that it has a right.
func (s *Server) authorize(ctx context.Context, right access.Right) (*access.Caller, error) {
	c := s.client(ctx)
	return c, c.Authorize(right, func() (context.Context, context.CancelFunc) { return s.deadline(ctx) })
}

// caller identifies the sender of a call that needs no right except those for its keys.
func (s *Server) caller(ctx context.Context) (*access.Caller, error) {
	return s.authorize(ctx, access.NoRight)
}

// deadline returns the context for a wait on the store. It does not end when the client leaves.
func (s *Server) deadline(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), s.limits.DefaultTimeout)
}

// wait calls f, which waits on the store, within the limits. It fails if the client may no longer see what f has read.
func (s *Server) wait(ctx context.Context, c *access.Caller, f func(context.Context) error) error {
	if err := c.Acquire(s.limits.MaxInFlight); err != nil {
		return err
	}
	defer c.Release()
	ctx, cancel := s.deadline(ctx)
	defer cancel()
	return cmp.Or(f(ctx), c.StillAllowed())
}

// execute runs one command on the store, within the limits.
func (s *Server) execute(ctx context.Context, c *access.Caller, command kv.Command) (kv.Result, error) {
	if err := c.Acquire(s.limits.MaxInFlight); err != nil {
		return kv.Result{}, err
	}
	defer c.Release()
	return s.executeInSlot(ctx, c, command)
}

// executeInSlot is execute for a caller that has acquired a slot.
func (s *Server) executeInSlot(ctx context.Context, c *access.Caller, command kv.Command) (kv.Result, error) {
	ctx, cancel := s.deadline(ctx)
	defer cancel()
	command.By = c.Token.Holder
	res, err := frontend.Execute(ctx, s.node, &command)
	if errors.Is(err, errs.Forbidden) {
		err = c.MissingRight(access.ForKeys)
	}
	if err != nil {
		res = kv.Result{}
	}
	s.audit(ctx, c, &command, &res, err)
	return res, err
}

// audit records a command, or a change of the cluster without one.
func (s *Server) audit(ctx context.Context, c *access.Caller, command *kv.Command, res *kv.Result, err error) {
	c.Audit(http.MethodPost+" "+callOf(ctx).path, "", command, res, err)
}
