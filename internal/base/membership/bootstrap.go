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
// docs/decisions/membership.md for the rationale.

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
// the cluster ID is a hash of the arguments. instanceIDs is keyed by member ID.
func New(token string, peers []ClusterEntry, instanceIDs map[uint64]uint64) *Table {
	t := &Table{}
	for _, p := range peers {
		t.Members = append(t.Members, Member{ID: p.ID, PeerURLs: []string{p.URL}, InstanceID: instanceIDs[p.ID]})
	}
	slices.SortFunc(t.Members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })

	h := sha256.New()
	fmt.Fprintf(h, "pontoon cluster\n%q\n", token)
	for _, m := range t.Members {
		fmt.Fprintf(h, "%d %q %d\n", m.ID, m.PeerURLs, m.InstanceID)
	}
	t.ClusterID = binary.BigEndian.Uint64(h.Sum(nil)) | 1 // never 0, which means "not known yet"
	return t
}

// Continued returns t as the table of a new cluster, which continues with the data of the current
// one.
func (t *Table) Continued(clusterID uint64) *Table {
	next := *t
	next.ClusterID = clusterID
	next.Continues = append(slices.Clone(t.Continues), t.ClusterID)
	return &next
}

// InitialTable returns the first table of the cluster if it was created from token and peers,
// otherwise nil.
func (t *Table) InitialTable(token string, peers []ClusterEntry) *Table {
	instanceIDs := map[uint64]uint64{}
	for _, m := range t.Members {
		instanceIDs[m.ID] = m.InstanceID
	}
	if first := New(token, peers, instanceIDs); first.ClusterID == t.ClusterID {
		return first
	}
	return nil
}
