package storage

import (
	"fmt"
	"path/filepath"
	"slices"

	"pontoon/internal/base/membership"
)

// peersFile takes the place of --cluster for a member that runs with etcd's settings. Like that flag, it only says
// where to find the cluster, and may be outdated.
const peersFile = "peers"

// RecordPeers stores the IDs and URLs of the members for ReadPeers. An error wraps ErrDisk.
func (s *Store) RecordPeers(peers []membership.ClusterEntry) error {
	if slices.Equal(peers, ReadPeers(s.Dir)) {
		return nil
	}
	if err := writeJSON(filepath.Join(s.Dir, peersFile), peers); err != nil {
		return fmt.Errorf("%w: could not record the peers: %w", ErrDisk, err)
	}
	return nil
}

// ReadPeers returns what RecordPeers has stored in dir. It returns nil if the file is missing or unreadable, because a
// member with a snapshot does not need it, and writes it again.
func ReadPeers(dir string) (peers []membership.ClusterEntry) {
	if err := readJSON(filepath.Join(dir, peersFile), &peers); err != nil {
		return nil
	}
	return peers
}
