package etcdswap

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/coreos/go-semver/semver"
	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/auth"
	etcdmembers "go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3alarm"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
)

// Convert returns the data that results from applying all entries in etcd's log. If the database lacks some of them,
// Convert applies them to a temporary copy at the path scratch. Errors wrap storage.ErrRefused.
//
// It also applies the entries that are not known to be committed, because the leader may have acknowledged them. If the
// leader has not, applying them is harmless: their clients never learned the outcome.
func (s *Source) Convert(scratch string, limits etcdsnap.Limits) (data *kv.State, err error) {
	err = catchPanic(func() error {
		data, err = s.convert(scratch, limits)
		return err
	})
	if err != nil {
		return nil, cannotContinue(err)
	}
	return data, nil
}

func (s *Source) convert(scratch string, limits etcdsnap.Limits) (_ *kv.State, err error) {
	if s.snapshot.GetIndex() > s.applied {
		return nil, errors.New("etcd was stopped while it was installing a snapshot; " + restartHint)
	}
	requests, err := decodeRequests(s.unapplied)
	if err != nil {
		return nil, err
	}
	if len(requests) == 0 {
		if err := s.db.View(readAhead); err != nil {
			return nil, fmt.Errorf("could not read its database: %w", err)
		}
		return readDatabase(s.db.Path(), limits)
	}

	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	if err := s.db.View(func(tx *bbolt.Tx) error { return tx.CopyFile(scratch, 0o600) }); err != nil {
		return nil, fmt.Errorf("could not create a temporary copy of its database: %w", err)
	}
	if err := applyRequests(scratch, requests, s.version); err != nil {
		return nil, err
	}
	return readDatabase(scratch, limits)
}

// readAhead reads a database sequentially to load it into the page cache, where a fresh copy would already be. bbolt
// turns the kernel's read-ahead off, so after a reboot it would otherwise wait for the disk once per page. The kernel
// evicts what does not fit.
func readAhead(tx *bbolt.Tx) error {
	_, err := tx.WriteTo(io.Discard)
	return err
}

// decodeRequests returns the requests in entries that can affect keys, leases, users or alarms.
func decodeRequests(entries []*raftpb.Entry) (requests []*pb.InternalRaftRequest, err error) {
	for _, e := range entries {
		if changesMembers(e) || len(e.Data) == 0 || isV2Request(e.Data) {
			continue
		}
		r := &pb.InternalRaftRequest{}
		if proto.Unmarshal(e.Data, r) != nil || len(r.ProtoReflect().GetUnknown()) > 0 {
			return nil, fmt.Errorf("entry %d of its log contains an unknown request; %s", e.GetIndex(), restartHint)
		}
		describesCluster := r.ClusterVersionSet != nil || r.ClusterMemberAttrSet != nil || r.DowngradeInfoSet != nil
		if !describesCluster && r.Authenticate == nil {
			requests = append(requests, r)
		}
	}
	return requests, nil
}

// isV2Request reports whether data is a request of etcd's v2 API, with which members of etcd 3.5 announce themselves.
// Only such a request has a field with the number 2.
func isV2Request(data []byte) bool {
	for len(data) > 0 {
		number, _, size := protowire.ConsumeField(data)
		if size < 0 || number == 2 {
			return size > 0
		}
		data = data[size:]
	}
	return false
}

// hasNewerChecks reports whether etcd 3.7 checks permissions for a transaction that early releases of 3.5 and 3.6 do not
// check.
func hasNewerChecks(txn *pb.TxnRequest) bool {
	return slices.ContainsFunc(slices.Concat(txn.GetSuccess(), txn.GetFailure()), func(op *pb.RequestOp) bool {
		put := op.GetRequestPut()
		return op.GetRequestTxn() != nil || put.GetPrevKv() || put.GetLease() != 0
	})
}

// minLeaseTTL is etcd's minimum lease TTL, in seconds, with its default settings. etcd raises shorter TTLs to it.
const minLeaseTTL = 2

// applyRequests applies requests to the database at path. It uses etcd's own code, because the log also contains the
// requests that failed, for example for lack of permission. They must fail here too. from is the version of the etcd that
// has logged them.
func applyRequests(path string, requests []*pb.InternalRaftRequest, from semver.Version) (err error) {
	log := zap.NewNop().WithOptions(zap.WithFatalHook(zapcore.WriteThenPanic))
	config := backend.DefaultBackendConfig(log)
	config.Path = path
	config.UnsafeNoFsync = true                        // after a crash, the copy is created again
	config.BackendFreelistType = bbolt.FreelistMapType // etcd's default
	db := backend.New(config)

	// After a panic, etcd's locks may still be held, so nothing is closed with defer.
	cluster := etcdmembers.NewCluster(log)
	leases := lease.NewLessor(log, db, cluster, lease.LessorConfig{MinLeaseTTL: minLeaseTTL})
	keys := mvcc.New(log, db, leases, mvcc.StoreConfig{})
	noTokens, err := auth.NewTokenProvider(log, "", nil, 0)
	if err != nil {
		return err
	}
	users := auth.NewAuthStore(log, schema.NewAuthBackend(log, db), noTokens, bcrypt.DefaultCost)
	alarms, err := v3alarm.NewAlarmStore(log, schema.NewAlarmBackend(log, db))
	if err != nil {
		return err
	}

	applier := apply.NewUberApplier(apply.ApplierOptions{
		Logger:               log,
		KV:                   keys,
		AlarmStore:           alarms,
		AuthStore:            users,
		Lessor:               leases,
		Cluster:              cluster,
		RaftStatus:           noRaft{},
		Backend:              db,
		QuotaBackendBytesCfg: -1, // etcd applies a request even if it exceeds the quota; only the alarm rejects requests
		WarningApplyDuration: time.Hour,
	})
	for _, r := range requests {
		wrapped := &apply.InternalRaftRequestWrapper{InternalRaftRequest: r, SkipRangeExecution: true}
		result := applier.Apply(wrapped, etcdmembers.ApplyBoth)
		// A request that fails changes nothing, so its error matters only if etcd may have had a different result.
		if errors.Is(result.Err, auth.ErrPermissionDenied) && from.LessThan(version.V3_7) && hasNewerChecks(r.Txn) {
			err = fmt.Errorf("its log ends with a transaction of the user %q that only some versions of etcd permit; %s",
				r.GetHeader().GetUsername(), restartHint)
			break
		}
	}

	leases.Stop()
	return errors.Join(err, users.Close(), keys.Close(), db.Close())
}

// noRaft supplies the values for response headers, which are never read.
type noRaft struct{}

func (noRaft) MemberID() types.ID     { return 0 }
func (noRaft) Leader() types.ID       { return 0 }
func (noRaft) CommittedIndex() uint64 { return 0 }
func (noRaft) AppliedIndex() uint64   { return 0 }
func (noRaft) Term() uint64           { return 0 }

// readDatabase returns the data in a database to which all entries have been applied.
func readDatabase(path string, limits etcdsnap.Limits) (*kv.State, error) {
	if err := checkAlarms(path); err != nil {
		return nil, err
	}
	runtime.GC() // so that the data reuses the memory of etcd's log and index
	return etcdsnap.ReadDatabase(path, limits)
}

// checkAlarms returns an error if etcd has found that its members' data differs.
func checkAlarms(path string) error {
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockTimeout})
	if err != nil {
		return err
	}
	defer db.Close() // it was only read

	return db.View(func(tx *bbolt.Tx) error {
		alarms := tx.Bucket(schema.Alarm.Name())
		if alarms == nil { // etcd has never run on this snapshot of Pontoon
			return nil
		}
		return alarms.ForEach(func(key, _ []byte) error {
			var alarm pb.AlarmMember
			if err := proto.Unmarshal(key, &alarm); err != nil || alarm.Alarm != pb.AlarmType_CORRUPT {
				return err
			}
			return fmt.Errorf("it has a CORRUPT alarm for member %x; replace that member in etcd, and run etcdctl alarm disarm",
				alarm.MemberID)
		})
	})
}
