package etcdapi

import (
	"context"
	"fmt"
	"hash/crc32"
	"strconv"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
)

// maintenanceService is etcd's Maintenance service.
type maintenanceService struct {
	pb.UnimplementedMaintenanceServer
	core    *core
	cluster clusterChanger

	snapshot      chan struct{} // semaphore; held while a snapshot is created and sent
	snapshotCalls atomic.Int32  // calls that hold the semaphore or wait for it
	sendTimeout   time.Duration // for each part of a snapshot
}

// clusterChanger is the part of clusterService that MoveLeader needs.
type clusterChanger interface {
	change(ctx context.Context, member uint64, f func(context.Context) error) error
}

func newMaintenanceService(co *core, cluster clusterChanger) *maintenanceService {
	return &maintenanceService{core: co, cluster: cluster, snapshot: make(chan struct{}, 1), sendTimeout: time.Minute}
}

// MoveLeader transfers leadership.
func (s *maintenanceService) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	err := s.cluster.change(ctx, r.TargetID, func(ctx context.Context) error {
		return s.core.node.TransferLeader(ctx, r.TargetID)
	})
	return &pb.MoveLeaderResponse{Header: s.core.header(0)}, err
}

// Status returns the status of this member. The version is that of etcd's API, because clients decide by it which
// features they can use.
func (s *maintenanceService) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	c, err := s.core.caller(ctx)
	if err != nil {
		return nil, err
	}
	// After a start, wait until the member knows its revision from before. If this fails, it still has a status.
	_ = c.Read(func(ctx context.Context) error {
		return s.core.node.Sync(ctx, frontend.ReadOptions{Consistency: frontend.Stale})
	})
	if err := c.StillAllowed(); err != nil {
		return nil, err
	}

	st := s.core.node.Status(ctx)
	size := max(st.Sizes.DataBytes, 1) // JSON omits zero values, but clients expect the field even for an empty store
	resp := &pb.StatusResponse{
		Header:           s.core.header(st.Revision),
		Version:          version.Version,
		StorageVersion:   version.APIVersion + ".0",
		Leader:           st.Leader,
		IsLearner:        st.Role == api.RoleLearner,
		DowngradeInfo:    &pb.DowngradeInfo{},
		RaftIndex:        st.CommittedIndex,
		RaftAppliedIndex: st.AppliedIndex,
		RaftTerm:         st.Term,
		DbSize:           size,
		DbSizeInUse:      size,
		DbSizeQuota:      st.Sizes.MaxDataBytes,
	}

	if err := s.core.node.DataLoss(); err != nil {
		resp.Errors = append(resp.Errors, err.Error())
	}
	if st.Leader == 0 {
		resp.Errors = append(resp.Errors, rpctypes.ErrNoLeader.Error())
	}
	for _, a := range s.alarms(&st) {
		resp.Errors = append(resp.Errors, a.String())
	}
	return resp, nil
}

// alarms returns the current problems of this member.
func (s *maintenanceService) alarms(st *api.Status) (all []*pb.AlarmMember) {
	if s.core.node.Full() {
		all = append(all, &pb.AlarmMember{MemberID: s.core.id, Alarm: pb.AlarmType_NOSPACE})
	}
	if st.Diverged {
		all = append(all, &pb.AlarmMember{MemberID: s.core.id, Alarm: pb.AlarmType_CORRUPT})
	}
	return all
}

// Alarm lists the alarms. They end automatically, so a request to disarm one has no effect.
func (s *maintenanceService) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	if r.Action == pb.AlarmRequest_ACTIVATE {
		return nil, status.Error(codes.Unimplemented, "clients cannot raise alarms; members raise and clear them automatically")
	}
	right := access.NoRight
	if r.Action != pb.AlarmRequest_GET {
		right = access.ChangeCluster
	}
	if _, err := s.core.authorize(ctx, right); err != nil {
		return nil, err
	}
	st := s.core.node.Status(ctx)
	return &pb.AlarmResponse{Header: s.core.header(st.Revision), Alarms: s.alarms(&st)}, nil
}

// HashKV returns a hash of all keys and values at a revision, to compare members.
func (s *maintenanceService) HashKV(ctx context.Context, r *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	c, err := s.core.reader(ctx, record.Span{})
	if err != nil {
		return nil, err
	}
	resp := &pb.HashKVResponse{}
	err = c.Read(func(ctx context.Context) error {
		o := frontend.ReadOptions{Consistency: frontend.Stale, ShowHidden: c.SeesHidden()}
		h, err := s.core.node.History(ctx, o)
		if err != nil {
			return err
		}
		resp.Header = s.core.header(h.Revision())
		resp.CompactRevision = h.Oldest()
		if r.Revision > 0 && r.Revision < h.ForEtcd().Compacted() {
			return rpctypes.ErrGRPCCompacted
		}
		o.Revision = r.Revision
		return s.core.node.Read(ctx, o, replica.LongRead, func(v *kv.View) error {
			sum := crc32.NewIEEE()
			fmt.Fprint(sum, "keys ") // otherwise, an empty store would have the hash 0, which JSON omits
			var header []byte
			v.Ascend(record.Span{}, func(e record.Entry) bool {
				header = appendHashHeader(header[:0], &e)
				_, _ = sum.Write(header) // never fails
				_, _ = sum.Write(e.Value)
				return ctx.Err() == nil
			})
			resp.Hash = sum.Sum32()
			resp.HashRevision = v.Revision()
			return ctx.Err()
		})
	})
	return resp, err
}

// appendHashHeader appends what HashKV hashes before an entry's value. All releases must agree on these bytes. With
// fmt, formatting them would take most of the call's time.
func appendHashHeader(dst []byte, e *record.Entry) []byte {
	for _, n := range [...]int64{e.ModRevision, e.CreateRevision, e.Version, e.Lease} {
		dst = append(strconv.AppendInt(dst, n, 10), ' ')
	}
	return append(strconv.AppendQuote(dst, e.Key), ' ')
}

// Hash returns the same hash as HashKV for the current revision.
func (s *maintenanceService) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	resp, err := s.HashKV(ctx, &pb.HashKVRequest{})
	return &pb.HashResponse{Header: resp.GetHeader(), Hash: resp.GetHash()}, err
}

// Defragment does nothing, because it is never necessary.
func (s *maintenanceService) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	_, err := s.core.authorize(ctx, access.ChangeCluster)
	return &pb.DefragmentResponse{Header: s.core.header(0)}, err
}
