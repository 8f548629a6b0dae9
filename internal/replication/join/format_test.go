package join

import (
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
	"pontoon/internal/replication/transport"
)

// The only peer in --cluster is too old to tell the format, but its table lists an upgraded member.
func TestFormatFromAnUnlistedMember(t *testing.T) {
	upgraded := newPeer(t, func() any {
		return transport.ClusterInfo{Member: 2, Format: storage.Format12, Members: &membership.Table{
			ClusterID: 7,
			Members:   []membership.Member{{ID: 2, PeerURLs: []string{peerURL(2)}}},
		}}
	})
	j := &Joiner{Cfg: config.Config{ID: 4, Cluster: []membership.ClusterEntry{{ID: 4, URL: peerURL(4)}}}, Log: zap.NewNop()}
	for clusterID, want := range map[uint64]int{7: storage.Format12, 9: 0} {
		table := &membership.Table{ClusterID: clusterID, Members: []membership.Member{{ID: 2, PeerURLs: []string{upgraded}}}}
		if got := j.queryFormat(t.Context(), &transport.ClusterInfo{Member: 1, Members: table}); got != want {
			t.Errorf("cluster %d has format %d, want %d", clusterID, got, want)
		}
	}
}
