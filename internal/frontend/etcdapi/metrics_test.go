package etcdapi

import (
	"regexp"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

func TestConstantMetrics(t *testing.T) {
	registry := prometheus.NewRegistry()
	registerConstants(registry, 0xab)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var got string
	for _, f := range families {
		label := f.GetMetric()[0].GetLabel()[0]
		got += f.GetName() + " " + label.GetName() + "=" + label.GetValue() + "; "
	}
	const want = `^etcd_cluster_version cluster_version=3\.\d+; etcd_server_id server_id=ab; etcd_server_version `
	if !regexp.MustCompile(want).MatchString(got) {
		t.Errorf("the metrics are %q, want a match for %q", got, want)
	}
}
