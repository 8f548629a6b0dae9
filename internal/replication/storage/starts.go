package storage

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"time"

	"pontoon/internal/replication/recovery"
)

// The file "starts" contains recovery.StartLog.Starts.

func (d *Store) startsPath() string { return filepath.Join(d.Dir, "starts") }

// StartLog returns this member's starts and its count of synced writes. Call it after Load, on the goroutine that calls
// NextIncarnation. Another goroutine may be writing the log.
func (d *Store) StartLog() recovery.StartLog {
	return recovery.StartLog{Starts: d.starts, Writes: d.writes.Load()}
}

// NextIncarnation records a start on disk, and returns its incarnation. The incarnation is higher than seen, the
// member's latest one in the replicated data. Call it after Load. An error wraps ErrDisk.
func (d *Store) NextIncarnation(seen uint64) (uint64, error) {
	next := d.StartLog().Restart(seen, time.Now(), rand.Uint64())
	if err := writeJSON(d.startsPath(), next.Starts); err != nil {
		return 0, fmt.Errorf("%w: %w", ErrDisk, err)
	}
	d.starts = next.Starts
	return next.Position().Incarnation, nil
}
