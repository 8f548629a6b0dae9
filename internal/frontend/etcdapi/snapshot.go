package etcdapi

import (
	"cmp"
	"context"
	"io"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
)

// Disk has space for temporary files.
type Disk interface {
	CreateTemp() (*os.File, error)
	CheckReserve() error // returns errs.DiskLow if the disk is nearly full
}

// Snapshot sends all data and its history in the format of etcd's snapshots. The database is created in a temporary file,
// so there is only one snapshot at a time.
func (s *Server) Snapshot(_ *pb.SnapshotRequest, out pb.Maintenance_SnapshotServer) error {
	ctx := out.Context()
	c, err := s.caller(ctx)
	if err == nil {
		err = c.CheckRead(kv.Span{})
	}
	if err != nil {
		return err
	}
	if !s.snapshot.TryLock() {
		return errs.Overloaded
	}
	defer s.snapshot.Unlock()
	f, err := s.disk.CreateTemp()
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	stop := func() error { return cmp.Or(ctx.Err(), c.StillAllowed(), s.disk.CheckReserve()) }
	if err := s.writeSnapshot(ctx, c, f, stop); err != nil {
		return err
	}
	return s.sendSnapshot(out, f, stop)
}

// writeSnapshot writes the snapshot to a file. It calls stop regularly, and fails if stop returns an error.
func (s *Server) writeSnapshot(ctx context.Context, c *frontend.Request, f *os.File, stop func() error) error {
	var state *kv.State
	err := c.Read(func(ctx context.Context) error {
		return s.node.Read(ctx, frontend.ReadOptions{}, true, func(v *kv.View) error {
			state = v.State()
			return nil
		})
	})
	if err != nil {
		return err
	}
	return etcdsnap.Write(f, state, stop)
}

// sendSnapshot sends a file in parts. If the client does not read, its connection is closed, because other clients wait for
// their snapshots.
func (s *Server) sendSnapshot(out pb.Maintenance_SnapshotServer, f *os.File, stop func() error) error {
	left, err := f.Seek(0, io.SeekCurrent)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	stuck := time.AfterFunc(s.sendTimeout, func() {
		if c := connOf(out.Context()); c != nil { // otherwise it uses JSON, and package httpapi has a timeout
			_ = c.Close()
		}
	})
	defer stuck.Stop()
	for left > 0 && err == nil {
		blob := make([]byte, min(left, chunkBytes))
		if _, err = io.ReadFull(f, blob); err == nil {
			err = stop()
		}
		if err == nil {
			left -= int64(len(blob))
			err = out.Send(&pb.SnapshotResponse{RemainingBytes: uint64(left), Blob: blob})
			stuck.Reset(s.sendTimeout)
		}
	}
	return err
}
