package membership

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
)

// How members create a new cluster: each member in --cluster draws a random instance ID once and
// keeps it in its data directory. A member without data repeatedly asks all others for theirs. See
// docs/decisions/beginning.md for the rationale.

// Bootstrap returns the table of a new cluster, or nil if it cannot be created yet. first and
// second contain the instance IDs of the members without data, by member ID, from two consecutive
// rounds of requests to the same peers.
//
// If the complete results of both rounds are equal, there was a moment between the rounds when none
// of the members had data, so no existing cluster of theirs is overlooked. One round is not enough:
// the first peer to respond may then create a cluster with others, and one of those may lose its
// disk before it responds.
func Bootstrap(token string, peers []ClusterEntry, first, second map[uint64]uint64) *Table {
	if len(second) < len(peers) || !maps.Equal(first, second) {
		return nil
	}
	return New(token, peers, second)
}

// New returns the first table of a cluster. All initial members calculate the same table, because
// the cluster ID is a hash of the arguments. numbers contains the instance IDs by member ID.
func New(token string, peers []ClusterEntry, numbers map[uint64]uint64) *Table {
	m := &Table{}
	for _, p := range peers {
		m.Members = append(m.Members, Member{ID: p.ID, PeerURLs: []string{p.URL}, InstanceID: numbers[p.ID]})
	}
	slices.SortFunc(m.Members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })

	h := sha256.New()
	fmt.Fprintf(h, "pontoon cluster\n%q\n", token)
	for _, x := range m.Members {
		fmt.Fprintf(h, "%d %q %d\n", x.ID, x.PeerURLs, x.InstanceID)
	}
	m.ClusterID = binary.BigEndian.Uint64(h.Sum(nil)) | 1 // never 0, which means "not known yet"
	return m
}

// Continued returns m as the table of a new cluster, which continues with the data of the current
// one.
func (m *Table) Continued(clusterID uint64) *Table {
	next := *m
	next.ClusterID = clusterID
	next.Continues = append(slices.Clone(m.Continues), m.ClusterID)
	return &next
}

// InitialTable returns the first table of the cluster if it was created from token and peers,
// otherwise nil.
func (m *Table) InitialTable(token string, peers []ClusterEntry) *Table {
	numbers := map[uint64]uint64{}
	for _, x := range m.Members {
		numbers[x.ID] = x.InstanceID
	}
	if first := New(token, peers, numbers); first.ClusterID == m.ClusterID {
		return first
	}
	return nil
}
