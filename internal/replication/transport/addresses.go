package transport

import (
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"pontoon/internal/base/membership"
)

// Addresses keeps the transport's peers in sync with the member table and the flag --moved.
type Addresses struct {
	Self  uint64 // ID of this member, which is not a peer
	Peers interface {
		AddPeer(types.ID, []string)
		RemovePeer(types.ID)
	}
	moved map[uint64]movedURL // by member ID; kept until the table has a newer URL
}

// movedURL is the URL of a member according to --moved, and the one that it replaces.
type movedURL struct{ from, to string }

// Move makes the URLs from --cluster take precedence over those in the member table.
func (a *Addresses) Move(t *membership.Table, cluster []membership.ClusterEntry) {
	a.moved = map[uint64]movedURL{}
	for _, flagged := range cluster {
		recorded, ok := t.Get(flagged.ID)
		if ok && !slices.Contains(recorded.PeerURLs, flagged.URL) {
			a.moved[flagged.ID] = movedURL{from: recorded.PeerURLs[0], to: flagged.URL}
		}
	}
}

// Updated is called when a change has given a member a new URL, which replaces that of Move.
func (a *Addresses) Updated(id uint64) { delete(a.moved, id) }

// Connect adds a peer, or changes its URLs.
func (a *Addresses) Connect(m membership.Member) {
	urls := m.PeerURLs
	if moved, ok := a.moved[m.ID]; ok {
		urls = []string{moved.to}
	}
	if m.ID != a.Self && len(urls) > 0 {
		a.Peers.AddPeer(types.ID(m.ID), urls)
	}
}

// ConnectAll connects to all members of a table, and removes its former members.
func (a *Addresses) ConnectAll(t *membership.Table) {
	for _, m := range t.Members {
		a.Connect(m)
	}
	for _, id := range t.Removed {
		a.Peers.RemovePeer(types.ID(id))
	}
}

// Replace connects to the members of a table from a snapshot. If a member's URL in that table is not the one that Move
// replaced, the table is newer, and takes precedence.
func (a *Addresses) Replace(t *membership.Table) {
	for _, m := range t.Members {
		if a.moved[m.ID].from != m.PeerURLs[0] {
			delete(a.moved, m.ID)
		}
	}
	a.ConnectAll(t)
}
