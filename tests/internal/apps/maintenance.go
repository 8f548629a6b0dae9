package apps

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/snapshot"
	"go.uber.org/zap"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// This file contains the jobs that operators run regularly. Those for a single member need no leader, so they get only
// one attempt.

const jobTimeout = 5 * poll.Timeout

// Compact compacts the history up to the time of its previous call, as Kubernetes does.
func (a *Apps) Compact(options ...clientv3.CompactOption) {
	revision := a.compactTo
	a.compactTo = a.revision()
	if revision == 0 {
		return
	}
	_, err := retry(a.t.Context(), func(ctx context.Context) (*clientv3.CompactResponse, error) {
		return a.Client.Compact(ctx, revision, options...)
	})
	// An earlier attempt, or the store itself, may have compacted the revision.
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		a.t.Fatalf("could not compact up to revision %d: %v", revision, err)
	}
}

// Defragment does what etcdctl defrag does. The member must be running.
func (a *Apps) Defragment(endpoint string) {
	ctx, cancel := context.WithTimeout(a.t.Context(), jobTimeout)
	defer cancel()
	if _, err := a.Client.Defragment(ctx, endpoint); err != nil {
		a.t.Fatalf("could not defragment %s: %v", endpoint, err)
	}
}

// SaveSnapshot does what etcdctl snapshot save does, and then deletes the file. The member must be running.
func (a *Apps) SaveSnapshot(endpoint string) {
	ctx, cancel := context.WithTimeout(a.t.Context(), jobTimeout)
	defer cancel()
	file := filepath.Join(a.t.TempDir(), "snapshot.db")
	if _, err := snapshot.SaveWithVersion(ctx, zap.NewNop(), clientConfig(endpoint), file); err != nil {
		a.t.Fatalf("could not save a snapshot of %s: %v", endpoint, err)
	}
	harness.Must(a.t, os.Remove(file))
}
