package transport

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"go.etcd.io/etcd/client/pkg/v3/types"
)

// Gather implements prometheus.Gatherer. It returns the metrics in the default registry, where etcd's libraries put
// theirs. It omits those of removed members, which rafthttp never deletes.
func (t *Transport) Gather() ([]*dto.MetricFamily, error) {
	all, err := prometheus.DefaultGatherer.Gather()
	all = slices.DeleteFunc(all, describesEtcdServer)
	for _, f := range all {
		f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
			return slices.ContainsFunc(m.Label, t.namesRemovedMember)
		})
	}
	all = slices.DeleteFunc(all, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 })
	return all, err
}

// describesEtcdServer reports whether f belongs to one of etcd's packages other than rafthttp, wal and snap. A member
// uses these only to read etcd's data directory, so their metrics would be misleading.
func describesEtcdServer(f *dto.MetricFamily) bool {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(f.GetName(), prefix) }
	used := []string{"etcd_network_", "etcd_disk_wal_", "etcd_snap_", "etcd_debugging_snap_"}
	return hasPrefix("etcd_") && !slices.ContainsFunc(used, hasPrefix)
}

// namesRemovedMember reports whether l is a label of rafthttp whose value is the ID of a removed member.
func (t *Transport) namesRemovedMember(l *dto.LabelPair) bool {
	if !slices.Contains([]string{"Remote", "To", "From"}, l.GetName()) {
		return false
	}
	id, err := types.IDFromString(l.GetValue())
	return err == nil && t.Node.IsIDRemoved(uint64(id))
}
