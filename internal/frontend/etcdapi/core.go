package etcdapi

import (
	"cmp"
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
)

// core is what the calls of all services need: the member, the sender's identity (caller.go), etcd's errors
// (errors.go), and memory. State that only one service uses belongs in that service.
type core struct {
	id     uint64 // of this member
	node   Node
	access *access.Access
	memory callMemory
	log    *zap.Logger

	// Only MaxInFlight, MaxConns, the timeouts, MaxHeap, the logs, Refusals, Memory and Etcd apply.
	limits frontend.Limits
}

// maxMessage returns the size in bytes above which a message is rejected before it is read.
func (co *core) maxMessage() int { return co.limits.MaxEtcdRequest() + messageMargin }

// maxConnCalls returns the maximum number of concurrent calls on one gRPC connection.
func (co *core) maxConnCalls() int {
	return min(cmp.Or(co.limits.Etcd.Streams, maxStreams), maxStreams)
}

// maxTxnOps returns the limit for the comparisons of a transaction, and for the operations in each branch.
func (co *core) maxTxnOps() int { return cmp.Or(co.limits.Etcd.TxnOps, defaultTxnOps) }

// maxTxnTotal returns the limit for all comparisons and operations of a transaction, including nested ones. It leaves
// room for maxTxnOps comparisons and two full branches.
func (co *core) maxTxnTotal() int { return max(defaultTxnTotal, 3*co.maxTxnOps()) }

func (co *core) header(revision int64) *pb.ResponseHeader {
	h := &pb.ResponseHeader{}
	co.setHeader(h, revision)
	return h
}

func (co *core) setHeader(h *pb.ResponseHeader, revision int64) {
	h.ClusterId, h.RaftTerm = co.node.Raft()
	h.MemberId = co.id
	h.Revision = revision
}

// propose runs one command, unless the request is too large or the members could not decode it.
func (co *core) propose(ctx context.Context, r proto.Message, command kv.Command) (kv.Result, error) {
	c, err := co.caller(ctx)
	if err != nil {
		return kv.Result{}, err
	}
	if proto.Size(r) > co.limits.MaxEtcdRequest() {
		return kv.Result{}, rpctypes.ErrGRPCRequestTooLarge
	}
	if err := command.Validate(); err != nil {
		return kv.Result{}, badRequest(err)
	}
	return c.Execute(frontend.ProposeOrRead(co.node), &command)
}

// authEnabled reports whether calls require a token.
func (co *core) authEnabled(state *kv.State) bool {
	return co.access.AlwaysAuthenticates() || state.NeedsToken()
}
