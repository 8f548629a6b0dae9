package mirror

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

type authServer struct {
	pb.UnimplementedAuthServer
	enabled bool
	err     error
}

func (s *authServer) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	return &pb.AuthStatusResponse{Enabled: s.enabled}, s.err
}

func TestTargetNeedsAuthentication(t *testing.T) {
	start := func(auth *authServer) *cluster {
		return serve(t, func(s *grpc.Server) { pb.RegisterAuthServer(s, auth) })
	}
	open := start(&authServer{})
	closed := start(&authServer{enabled: true})
	onlyForRoot := start(&authServer{err: rpctypes.ErrGRPCPermissionDenied})
	old := serve(t, func(*grpc.Server) {})
	for i, row := range []struct {
		source, target *cluster
		allow, refused bool
	}{
		{source: open, target: open},
		{source: old, target: open},
		{source: closed, target: closed},
		{source: closed, target: onlyForRoot},
		{source: closed, target: open, allow: true},
		{source: closed, target: open, refused: true},
		{source: closed, target: old, refused: true},
		{source: onlyForRoot, target: open, refused: true},
	} {
		m := &mirror{Options: Options{AllowAnonymous: row.allow}, source: row.source, target: row.target}
		if err := m.checkAuth(t.Context()); (err != nil) != row.refused {
			t.Errorf("row %d: %v", i, err)
		}
	}
}
