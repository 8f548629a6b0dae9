package storage

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"time"

	"pontoon/internal/replication/handshake"
)

// The file "starts" contains handshake.StartLog.Starts: the incarnation of each start, and the number of writes that
// the log had at that time. Peers remember the latest incarnation and write count that they have seen from this member.
// If the file and the log do not account for those, the directory was rolled back to an older copy.

func (s *Store) startsPath() string { return filepath.Join(s.Dir, "starts") }

// StartLog returns this member's starts and its count of synced writes. Call it after Load, on the goroutine that calls
// NextIncarnation. Another goroutine may be writing the log.
func (s *Store) StartLog() handshake.StartLog {
	return handshake.StartLog{Starts: s.starts, Writes: s.writes.Load()}
}

// NextIncarnation records a start on disk, and returns its incarnation. The incarnation is higher than seen, the
// member's latest one in the replicated data. Call it after Load. An error wraps ErrDisk.
func (s *Store) NextIncarnation(seen uint64) (uint64, error) {
	s.filesMu.Lock() // checkFiles compares the file with s.starts
	defer s.filesMu.Unlock()
	next := s.StartLog().Restart(seen, time.Now(), rand.Uint64())
	if err := writeJSON(s.startsPath(), next.Starts); err != nil {
		return 0, fmt.Errorf("%w: %w", ErrDisk, err)
	}
	s.starts = next.Starts
	s.writeSpare()
	return next.Position().Incarnation, nil
}
