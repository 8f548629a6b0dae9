package etcdapi

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
)

// services has one value for each of etcd's gRPC services. A service gets the core and, through a narrow field, what it
// needs from another service.
type services struct {
	kv          *kvService
	watch       *watchService
	lease       *leaseService
	cluster     *clusterService
	maintenance *maintenanceService
	auth        *authService
	lock        *lockService
	election    *electionService
}

func newServices(co *core) services {
	kv := &kvService{core: co}
	lease := &leaseService{core: co}
	cluster := &clusterService{core: co}
	return services{
		kv:          kv,
		watch:       newWatchService(co),
		lease:       lease,
		cluster:     cluster,
		maintenance: newMaintenanceService(co, cluster),
		auth:        &authService{core: co},
		lock:        &lockService{core: co, kv: kv, leases: lease},
		election:    &electionService{core: co, kv: kv, leases: lease},
	}
}

// byDescription returns the services by their generated descriptions, which list their calls.
func (s *services) byDescription() map[*grpc.ServiceDesc]any {
	return map[*grpc.ServiceDesc]any{
		&pb.KV_ServiceDesc:          s.kv,
		&pb.Watch_ServiceDesc:       s.watch,
		&pb.Lease_ServiceDesc:       s.lease,
		&pb.Cluster_ServiceDesc:     s.cluster,
		&pb.Maintenance_ServiceDesc: s.maintenance,
		&pb.Auth_ServiceDesc:        s.auth,
		&lpb.Lock_ServiceDesc:       s.lock,
		&epb.Election_ServiceDesc:   s.election,
	}
}
