package etcdapi

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend"
)

// This file has the steps between a port and a service, which are the same for gRPC and JSON. runCall wraps every call.
// A unary call then passes through decodeAndServe, unary and respond, and a stream through Server.stream.

// runCall runs a call, which must return an error with a gRPC status. It counts the call, and releases the memory for
// its results.
func (s *Server) runCall(ctx context.Context, of method, call func() error) error {
	defer s.core.memory.releaseCall(ctx)
	series := of.series()
	series.started.Inc()
	start := time.Now()

	err := s.checkOpen(ctx, of)
	if err == nil {
		err = call()
	}
	if err == nil {
		series.succeeded.Inc()
	} else {
		s.calls.handled.WithLabelValues(of.kind, of.service, of.name, status.Code(err).String()).Inc()
		s.askToReconnect(ctx, err)
	}
	if series.seconds != nil {
		series.seconds.Observe(time.Since(start).Seconds())
	}
	return err
}

// checkOpen refuses a call while the cluster awaits a restore, with the errors after which clients keep trying. As in
// the HTTP API, operators can still see the status and manage the members.
func (s *Server) checkOpen(ctx context.Context, of method) error {
	if s.core.access.IsOpen() || of.service == pb.Cluster_ServiceDesc.ServiceName || of.name == "Status" {
		return nil
	}
	err := s.core.request(ctx).CheckOpen()
	if err != nil && of.name == "Watch" {
		return refuseWatch(ctx, err)
	}
	return s.core.fail(ctx, err)
}

// decodeAndServe serves a unary call of a service. It decodes the message only if the sender is identified.
func (s *Server) decodeAndServe(
	ctx context.Context, service any, m grpc.MethodDesc, decode func(any) error,
) (any, error) {
	public := slices.Contains(needNoToken, m.MethodName)
	principal, err := s.principalOf(ctx, public)
	if err != nil {
		return nil, s.core.fail(ctx, err)
	}
	end, err := s.begin(ctx, principal)
	if err != nil {
		return nil, s.core.fail(ctx, err)
	}
	defer end()
	if public { // it must not use the memory of other clients
		return m.Handler(service, ctx, decode, s.unary)
	}
	r := &request{core: s.core, ctx: ctx}
	defer r.release()
	return m.Handler(service, ctx, func(message any) error { return r.decode(message, decode) }, s.unary)
}

// principalOf returns the principal of a unary call, which is empty if the method is public. Usually the sender has
// already been identified. In any case, the handler checks the credentials again once the message has arrived.
func (s *Server) principalOf(ctx context.Context, public bool) (string, error) {
	if public {
		return "", nil
	}
	if c := callOf(ctx); c.identified {
		return c.principal, nil
	}
	sender, err := s.core.caller(ctx)
	return sender.Principal(), err
}

// begin starts a call. Until end is called, its connection is not closed to make room for another one.
func (s *Server) begin(ctx context.Context, principal string) (end func(), err error) {
	c := connOf(ctx)
	if c == nil {
		return func() {}, nil
	}
	if !c.Client.Begin() {
		return nil, errs.Stopping
	}
	if callOf(ctx).needsNoToken {
		return c.Client.End, nil
	}
	if !c.Activate(principal) {
		c.Client.End()
		return nil, errs.LimitConnections.Reached()
	}
	end = func() {
		c.Deactivate()
		c.Client.End()
	}
	return end, nil
}

// unary wraps each call that is not a stream.
func (s *Server) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	start := time.Now()
	resp, err := s.respond(ctx, req, handler)
	s.logIfSlow(ctx, req, resp, time.Since(start))
	return resp, err
}

// respond calls the handler of a unary call, and reserves the memory for its response.
func (s *Server) respond(ctx context.Context, req any, handler grpc.UnaryHandler) (any, error) {
	if callOf(ctx).requiresLeader && s.core.node.Leader() == 0 {
		return nil, rpctypes.ErrGRPCNoLeader
	}

	c := connOf(ctx)
	c.AddWorking(1)
	defer c.AddWorking(-1)
	if isRead(req) {
		message, size, err := s.core.memory.readReserved(ctx, func() (any, error) { return handler(ctx, req) })
		if err != nil {
			return nil, s.core.fail(ctx, err)
		}
		if c == nil || size <= tinyResponse {
			return message, nil
		}
		return s.core.memory.takeReply(ctx, message, size), nil
	}

	resp, err := handler(ctx, req)
	if err != nil {
		return nil, s.core.fail(ctx, err)
	}
	if c == nil {
		return resp, nil // JSON is written before the call ends
	}

	message := resp.(proto.Message)
	size := proto.Size(message)
	if size <= tinyResponse {
		return resp, nil // it is part of rpcconn.CallBytes
	}
	limited, cancel := s.core.memory.withResponseTimeout(ctx, message)
	defer cancel()
	if !followsWrite(message) {
		defer s.core.memory.newPin(limited).Begin().Release()
	}
	reserved, err := s.core.memory.newReply(limited, message, size)
	if err != nil {
		return nil, s.core.fail(ctx, err)
	}
	return reserved, nil
}

// stream wraps each stream, and ends it when its client's credentials are revoked.
func (s *Server) stream(ss grpc.ServerStream, service any, handler grpc.StreamHandler) error {
	ctx := ss.Context()
	sender, err := s.core.caller(ctx)
	if errors.Is(err, errs.Unauthenticated) && callOf(ctx).path == pb.Watch_Watch_FullMethodName {
		return s.services.watch.refuseAllWatches(ss, s.core.fail(ctx, err))
	}
	if err != nil {
		return s.core.fail(ctx, err)
	}
	if !callOf(ctx).decideEviction() {
		return errRetryStream
	}
	end, err := s.begin(ctx, sender.Principal())
	if err != nil {
		return s.core.fail(ctx, err)
	}
	defer end()

	ctx, stop := sender.UntilRevoked(ctx, func() { disconnect(ss.Context()) })
	defer stop()
	err = handler(service, revocableStream{ss, sender, ctx})
	if revoked := sender.StillAllowed(); revoked != nil {
		err = revoked
	}
	return s.core.fail(ctx, err)
}

// revocableStream is a stream that sends nothing after its client's credentials are revoked. Its context is then
// canceled.
type revocableStream struct {
	grpc.ServerStream
	sender *frontend.Request
	ctx    context.Context
}

func (s revocableStream) Context() context.Context { return s.ctx }

func (s revocableStream) SendMsg(m any) error {
	if err := s.sender.StillAllowed(); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}
