package join

import (
	"errors"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/storage"
)

// A sole voter can force a new cluster only if it was rolled back. Doing so ends its recovery.
func TestForceNewClusterFromSoleVoter(t *testing.T) {
	dir, log := t.TempDir(), zap.NewNop()
	d, err := storage.Open(dir, 1, 2, log)
	if err != nil {
		t.Fatal(err)
	}
	table := membership.New("x", []membership.ClusterEntry{{ID: 1, URL: "http://127.0.0.1:1"}}, nil)
	if err := errors.Join(d.Bootstrap(1, table, kv.NewStore()), d.Recover(storage.UnknownTerm), d.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := ForceNewCluster(t.Context(), dir, 1, false, log); err != nil {
		t.Fatalf("during a recovery: %v", err)
	}
	if _, err := ForceNewCluster(t.Context(), dir, 1, false, log); !errors.Is(err, storage.ErrRefused) {
		t.Errorf("after the recovery: %v, want ErrRefused", err)
	}
}
