package etcdapi

import (
	"errors"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// As in etcd, a client without a valid login or without a right loses single watches, and not its stream. Libraries
// take the end of a stream for an outage: they retry with the same login forever, or give up all of its watches.

// refusedWatch returns the response to a request for a watch that is not created.
func (s *watchService) refusedWatch(revision int64, why error) *pb.WatchResponse {
	return &pb.WatchResponse{
		Header:       s.core.header(revision),
		WatchId:      noWatch,
		Created:      true,
		Canceled:     true,
		CancelReason: why.Error(),
	}
}

// maxRefusals limits the responses that a client without a token can leave unread on one stream.
const maxRefusals = 16

// refuseAllWatches serves the gRPC stream of a client that cannot be identified, until other such calls evict it (see
// addUnidentified), or it has sent maxRefusals requests. The client does not learn the revision.
func (s *watchService) refuseAllWatches(stream grpc.ServerStream, why error) error {
	for range maxRefusals {
		var r pb.WatchRequest
		err := stream.RecvMsg(&r)
		if err == nil && r.GetCreateRequest() != nil {
			err = stream.SendMsg(s.refusedWatch(0, why))
		}
		if errors.Is(err, io.EOF) { // see handleRequests
			<-stream.Context().Done()
		}
		if err != nil {
			return errRetryStream
		}
	}
	return why
}

// checkRead checks that the client may read a span. Clients do not retry a watch that was refused, so checkRead waits
// until this member has looked up the latest rights. During an outage, it relies on the rights that it knows.
func (ws *watchStream) checkRead(span record.Span) error {
	if err := ws.c.CheckLogin(); err != nil {
		return err
	}
	for {
		_, err := ws.core.reader(ws.ctx, span)
		if err == nil || errors.Is(err, errs.Forbidden) || errors.Is(err, errs.Unauthenticated) {
			return err
		}
		if _, outage := ws.core.node.Unavailable(); outage != nil && !ws.c.MayRead(span) {
			return ws.c.MissingRightToRead(span)
		}
		if err := wait.Sleep(ws.ctx, overloadPause); err != nil {
			return err
		}
	}
}

// endIfForbidden cancels a watch whose client has lost the right to read its keys, and reports whether it did. Other
// watches on the stream continue.
func (ws *watchStream) endIfForbidden(w *oneWatch, rights *kv.Rights) bool {
	forbidden := !rights.AllowsReading(w.filter.Spans)
	if forbidden {
		ws.core.logIfDenied(ws.ctx, ws.c.MissingRightToRead(w.filter.Spans...))
		ws.end(w, &pb.WatchResponse{Header: ws.core.header(0), CancelReason: rpctypes.ErrGRPCPermissionDenied.Error()})
	}
	return forbidden
}

func (ws *watchStream) endAllForbidden() {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	rights := ws.c.CurrentRights()
	for _, w := range ws.mu.watches {
		ws.endIfForbidden(w, rights)
	}
}
