package transport

import (
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"pontoon/internal/base/membership"
)

// peerURLs records the first URL of each peer.
type peerURLs map[types.ID]string

func (p peerURLs) AddPeer(id types.ID, urls []string) { p[id] = urls[0] }
func (p peerURLs) RemovePeer(id types.ID)             { delete(p, id) }

// A URL from --moved applies until a change or a snapshot gives the member a newer one.
func TestMovedURLIsReplaced(t *testing.T) {
	at := func(url string) *membership.Table {
		return &membership.Table{Members: []membership.Member{{ID: 2, PeerURLs: []string{url}}}}
	}
	for _, x := range []struct {
		name  string
		event func(*Addresses)
		want  string
	}{
		{"a replayed change", func(a *Addresses) { a.ConnectAll(at("older")) }, "moved"},
		{"a new change", func(a *Addresses) {
			a.Updated(2)
			a.ConnectAll(at("new"))
		}, "new"},
		{"a snapshot with the old URL", func(a *Addresses) { a.Replace(at("old")) }, "moved"},
		{"a snapshot with a new URL", func(a *Addresses) { a.Replace(at("new")) }, "new"},
	} {
		peers := peerURLs{}
		a := &Addresses{Self: 1, Peers: peers}
		a.Move(at("old"), []membership.ClusterEntry{{ID: 2, URL: "moved"}})
		x.event(a)
		if peers[2] != x.want {
			t.Errorf("after %s, the peer is at %q, want %q", x.name, peers[2], x.want)
		}
	}
}
