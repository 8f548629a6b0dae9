package etcdapi

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
)

// If a member learns during a write that tokens are required, a client with a valid token is told to retry.
func TestWriteWhileLearningOfTokens(t *testing.T) {
	n := serve(t)
	token, hash := access.NewToken("admin")
	n.OnAccepted = func() {
		n.Apply(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "admin", Hash: hash, Rights: kv.AllRights}})
	}
	ctx := directCall(t)
	callOf(ctx).path = pb.KV_Put_FullMethodName
	callOf(ctx).Authorization = []string{"Bearer " + token}
	_, err := n.server.services.kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
	if got := n.server.core.fail(ctx, err); got != errRetryWrite {
		t.Errorf("Put returned %v, want %v", got, errRetryWrite)
	}
	if keys := n.Clone().Len(); keys != 0 {
		t.Errorf("the store has %d keys after the refused put, want 0", keys)
	}
}

// catchingUpNode calls catchUp before each read.
type catchingUpNode struct {
	Node
	catchUp func()
}

func (n catchingUpNode) Read(
	ctx context.Context, o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error,
) error {
	n.catchUp()
	return n.Node.Read(ctx, o, kind, f)
}

func TestAuthStatusWhileLearningOfTokens(t *testing.T) {
	n := newTestNode()
	n.startAs(t, catchingUpNode{n, func() { n.token(t, "admin", kv.AllRights) }})
	resp, err := n.server.services.auth.AuthStatus(directCall(t), nil)
	if err != nil {
		t.Fatal(err)
	}
	if !resp.Enabled || resp.Header != nil {
		t.Errorf("an anonymous client got %v, want only that authentication is enabled", resp)
	}
}
