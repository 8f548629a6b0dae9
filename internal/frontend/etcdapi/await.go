package etcdapi

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// checkOpen refuses a call while the cluster awaits a restore, with the errors after which clients keep trying. As in
// the HTTP API, operators can still see the status and manage the members.
func (s *Server) checkOpen(ctx context.Context, of method) error {
	if s.access.IsOpen() || of.service == pb.Cluster_ServiceDesc.ServiceName || of.name == "Status" {
		return nil
	}
	err := s.request(ctx).CheckOpen()
	if err != nil && of.name == "Watch" {
		return refuseWatch(ctx, err)
	}
	return s.fail(ctx, err)
}
