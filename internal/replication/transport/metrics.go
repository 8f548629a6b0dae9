package transport

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"go.etcd.io/etcd/client/pkg/v3/types"
)

// Gather implements prometheus.Gatherer. It returns the metrics of etcd's libraries, except those
// of removed members, which rafthttp never deletes.
func (t *Transport) Gather() ([]*dto.MetricFamily, error) {
	all, err := prometheus.DefaultGatherer.Gather()
	for _, f := range all {
		f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
			return slices.ContainsFunc(m.Label, t.namesRemovedMember)
		})
	}
	all = slices.DeleteFunc(all, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 })
	return all, err
}

// namesRemovedMember reports whether l is a label of rafthttp whose value is the ID of a removed member.
func (t *Transport) namesRemovedMember(l *dto.LabelPair) bool {
	if !slices.Contains([]string{"Remote", "To", "From"}, l.GetName()) {
		return false
	}
	id, err := types.IDFromString(l.GetValue())
	return err == nil && t.Node.IsIDRemoved(uint64(id))
}
