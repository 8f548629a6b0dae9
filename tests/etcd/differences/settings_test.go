package differences

import (
	"flag"
	"os"
	"strings"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/features"

	"pontoon/tests/internal/harness"
)

// Each flag and feature gate of etcd has a row in the table of settings, from which the page is generated. After an
// upgrade of etcd, this test names the settings that need a decision.
func TestSettings(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/etcd-settings.gen.md")
	harness.Must(t, err)
	wantRow := func(name string) {
		if !strings.Contains(string(page), "\n  --"+name+" ") {
			t.Errorf("--%s has no row in internal/base/config/etcdtable.go", name)
		}
	}

	flags := flag.NewFlagSet("etcd", flag.ContinueOnError)
	embed.NewConfig().AddFlags(flags)
	flags.VisitAll(func(f *flag.Flag) { wantRow(f.Name) })
	for gate := range features.DefaultEtcdServerFeatureGates {
		wantRow("feature-gates=" + string(gate))
	}
}
