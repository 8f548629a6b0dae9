package mirror

import (
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// leaseServer renews leases for their TTL, but cannot list them.
type leaseServer struct {
	pb.UnimplementedLeaseServer
	ttls    map[int64]int64 // in seconds
	renewed chan int64
}

func (s leaseServer) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	for {
		req, err := stream.Recv()
		if err != nil {
			return err
		}
		s.renewed <- req.ID
		if err := stream.Send(&pb.LeaseKeepAliveResponse{ID: req.ID, TTL: s.ttls[req.ID]}); err != nil {
			return err
		}
	}
}

// Leases that are due are renewed, shortest TTL first, even if listing the leases fails. A lease that has ended is no
// longer renewed.
func TestRenewDue(t *testing.T) {
	const long, short, ended, notDue = 1, 2, 3, 4
	s := leaseServer{ttls: map[int64]int64{long: 4000, short: 400, notDue: 40}, renewed: make(chan int64, 4)}
	c := serve(t, func(server *grpc.Server) { pb.RegisterLeaseServer(server, s) })
	leases := map[int64]renewal{
		long: {ttl: 4000}, short: {ttl: 400}, ended: {ttl: 800}, notDue: {ttl: 40, due: time.Now().Add(time.Hour)},
	}
	if err := c.renewDue(t.Context(), leases); err == nil {
		t.Error("the failure to list the leases was not reported")
	}
	var got []int64
	for len(s.renewed) > 0 {
		got = append(got, <-s.renewed)
	}
	if want := []int64{short, ended, long}; !slices.Equal(got, want) {
		t.Errorf("renewed leases %v, want %v", got, want)
	}
	if _, known := leases[ended]; known {
		t.Error("the lease that has ended is still scheduled for renewal")
	}
	if next := time.Until(leases[long].due); next < 900*time.Second || next > 1000*time.Second {
		t.Errorf("a lease with a TTL of 4,000 s will be renewed in %v, want a quarter of the TTL", next)
	}
}
