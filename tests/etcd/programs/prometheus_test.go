package programs

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-jsonnet"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// missingMetrics are the metrics in etcd's alerts and dashboard that Pontoon does not have, with the reasons.
var missingMetrics = map[string]string{
	"etcd_disk_backend_commit_duration_seconds_bucket": "Pontoon has no backend database to commit",
}

// Jsonnet expressions for etcd's contrib/mixin.
const (
	// Alerts fire at once, except those that measure the machine's speed or extrapolate the data size over hours.
	etcdAlerts = `
local delayed(name) = std.endsWith(name, 'Slow') || std.endsWith(name, 'Durations') || std.endsWith(name, 'Growth');
{groups: [
  group {rules: [if delayed(rule.alert) then rule else rule {'for': '0s'} for rule in group.rules]}
  for group in (import 'mixin.libsonnet').prometheusAlerts.groups
]}`
	// The dashboard for Grafana 7 needs no library, and uses all metrics of the newer one.
	etcdDashboard = `((import 'config.libsonnet') + (import 'dashboards/etcd-grafana7x.libsonnet') +
  {_config+:: {grafana7x: true}}).grafanaDashboards`
)

// Prometheus scrapes three members at etcd's client port, and evaluates etcd's own alerts.
func TestEtcdAlerts(t *testing.T) {
	w := newWorkspace(t)
	alerts, dashboard := w.mixin(etcdAlerts), w.mixin(etcdDashboard)
	members := w.newMembers(3, launch.TLS{}, "--quota-backend-bytes=4194304")
	launch.Start(pontoonAsEtcd(t), members...)
	addrs := addresses(members)
	p := w.startPrometheus(alerts, addrs)
	c, err := clientv3.New(clientv3.Config{Endpoints: addrs, Logger: zap.NewNop()})
	harness.Must(t, err)
	defer c.Close()

	w.waitFor("ten scrapes of each member during writes", func() bool {
		_, err := c.Put(t.Context(), "key", "value")
		harness.Must(t, err)
		return len(p.query(`sum_over_time(up{job="etcd"}[1h]) >= 10`, "instance")) == len(members)
	})
	if fired := p.fired(); len(fired) > 0 {
		t.Fatalf("these alerts have fired in a healthy cluster: %v", fired)
	}

	for i := 0; !errors.Is(err, rpctypes.ErrNoSpace); i++ {
		harness.Must(t, err)
		if i == 1000 {
			t.Fatal("the quota does not limit writes")
		}
		_, err = c.Put(t.Context(), fmt.Sprint("large", i), strings.Repeat("x", 32<<10))
	}
	p.waitForAlert("etcdDatabaseQuotaLowSpace")

	members[0].Kill()
	p.waitForAlert("etcdMembersDown")
	if slices.Contains(p.fired(), "etcdInsufficientMembers") {
		t.Error("etcdInsufficientMembers has fired although two of three members are running")
	}
	members[1].Kill()
	p.waitForAlert("etcdInsufficientMembers")
	w.waitFor("etcdNoLeader on the last member", func() bool { // it may also have fired during an election
		const firing = `ALERTS{alertname="etcdNoLeader", alertstate="firing"}`
		return slices.Equal(p.query(firing, "instance"), addrs[2:])
	})

	// This check is last because, as in etcd, some series appear only after a failure.
	used := slices.Compact(slices.Sorted(slices.Values(harness.Submatches(`(\w+)\{job=`, alerts+dashboard))))
	if len(used) < 20 {
		t.Errorf("found only these metrics in etcd's alerts and dashboard: %v", used)
	}
	for _, name := range used {
		exists := len(p.query(`last_over_time(`+name+`{job="etcd"}[1h])`, "instance")) > 0
		if reason, missing := missingMetrics[name]; exists && missing {
			t.Errorf("%s exists, but is listed as missing: %s", name, reason)
		} else if !exists && !missing {
			t.Errorf("etcd's alerts or dashboard use %s, which no member has", name)
		}
	}
}

// mixin evaluates a Jsonnet expression with contrib/mixin of the etcd version in go.mod, and returns JSON.
func (w *workspace) mixin(expression string) string {
	w.Helper()
	download := w.output(exec.Command("go", "mod", "download", "-json", "go.etcd.io/etcd/v3"))
	dir := harness.Decode[struct{ Dir string }](w.T, download).Dir + "/contrib/mixin"
	vm := jsonnet.MakeVM()
	vm.Importer(&jsonnet.FileImporter{JPaths: []string{dir}})
	text, err := vm.EvaluateAnonymousSnippet("expression", expression)
	harness.Must(w, err)
	return text
}

// prometheus is a Prometheus server.
type prometheus struct {
	*workspace
	url string
}

// startPrometheus starts a server that scrapes the targets as the job etcd, and waits until it is ready.
func (w *workspace) startPrometheus(rules string, targets []string) *prometheus {
	w.Helper()
	config := w.file("prometheus.yml", fmt.Sprintf(`
global: {scrape_interval: 2s, evaluation_interval: 1s}
rule_files: [%s]
scrape_configs: [{job_name: etcd, static_configs: [{targets: ['%s']}]}]
`, w.file("rules.json", rules), strings.Join(targets, "', '")))
	addr := pontoontest.FreeAddress(w.T)
	w.spawn(exec.Command(program(w.T, "prometheus", "prometheus"),
		"--config.file="+config, "--storage.tsdb.path="+w.dir+"/prometheus", "--web.listen-address="+addr))
	p := &prometheus{w, "http://" + addr}
	w.waitFor("Prometheus", func() bool { code, _ := w.get(p.url + "/-/ready"); return code == http.StatusOK })
	return p
}

// query evaluates an expression, and returns one label of each series in the result.
func (p *prometheus) query(expression, label string) (values []string) {
	p.Helper()
	code, body := p.get(p.url + "/api/v1/query?query=" + url.QueryEscape(expression))
	if code != http.StatusOK {
		p.Fatalf("could not evaluate %s: %d %s", expression, code, body)
	}
	type series struct{ Metric map[string]string }
	for _, s := range harness.Decode[struct{ Data struct{ Result []series } }](p.T, body).Data.Result {
		values = append(values, s.Metric[label])
	}
	return values
}

// fired returns the names of the alerts that have fired so far.
func (p *prometheus) fired() []string {
	p.Helper()
	return p.query(`last_over_time(ALERTS{alertstate="firing"}[1h])`, "alertname")
}

func (p *prometheus) waitForAlert(name string) {
	p.Helper()
	p.waitFor(name, func() bool { return slices.Contains(p.fired(), name) })
}
