//go:build long

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// TestKubernetes in tests/etcd/programs also sends each variant in testdata/chart to a real API server.

const chart = "../../deploy/helm"

func TestGeneratedManifest(t *testing.T) {
	t.Parallel()
	const header = "# Generated from deploy/helm by make generate. Do not edit it here; docs/reference/helm.md explains how to use it.\n"
	harness.CheckGenerated(t, "../../deploy/kubernetes.yaml", header+harness.RunTool(t, "helm", "template", "pontoon", chart))
}

func TestChartLint(t *testing.T) {
	t.Parallel()
	variants, err := filepath.Glob("testdata/chart/*.yaml")
	if err != nil || len(variants) == 0 {
		t.Fatal(variants, err)
	}
	for _, file := range variants {
		harness.RunTool(t, "helm", "lint", "--strict", chart, "--values", file)
	}
	version := strings.Fields(harness.RunTool(t, pontoontest.Binary(t), "version"))[1]
	if !strings.Contains(harness.ReadFile(t, chart+"/Chart.yaml"), "appVersion: "+version+"\n") {
		t.Errorf("the chart's appVersion is not %s", version)
	}
}

func TestChartRejectsMistakes(t *testing.T) {
	t.Parallel()
	harness.Need(t, "helm")
	for values, want := range map[string]string{
		"members=2":                                      "members",
		"image.digest=latest":                            "digest",
		"service.type=ExternalName":                      "type",
		`podLabels.app\.kubernetes\.io/name=x`:           "podLabels",
		"members=null":                                   "members",
		"replicas=5":                                     "replicas",
		"recover.member=4":                               "pod number",
		"backup.url=/backups":                            "url",
		"monitoring.alerts=true":                         "requires monitoring.serviceMonitor",
		"tls.certManager.enabled=true":                   "requires tls.certManager.issuerRef.name",
		"tls.certManager.enabled=true,tls.enabled=false": "requires tls.enabled",
	} {
		out, err := exec.Command("helm", "template", chart, "--set", values).CombinedOutput()
		if err == nil || !strings.Contains(string(out), want) {
			t.Errorf("helm template --set %s returned %v, %.200s; want an error that contains %q", values, err, out, want)
		}
	}
}

// A value that the chart ignored could leave backups unencrypted, open a port, or turn a dry run into a recovery.
func TestChartUsesValues(t *testing.T) {
	t.Parallel()
	for arguments, texts := range map[string][]string{
		"--values testdata/chart/all.yaml": {
			`pontoon:1"`,
			"replicas: 5",
			"{resourceName: memory, restartPolicy: RestartContainer}",
			`secretName: "my-secret"`,
			"--backup-dir=s3://my-backups/pontoon",
			"--backup-recipient=age1abc",
			`{name: PONTOON_AWAIT_RESTORE, value: "true"}`,
			`storageClassName: "fast"`,
			`"disk":"ssd"`,
			"PONTOON_LOG_LEVEL",
			`"app":"web"`,
			`metadata.name":"monitoring"`,
		},
		"--values testdata/chart/recover.yaml":                          {"--dry-run=true"},
		"--values testdata/chart/platform.yaml --set tls.enabled=false": {`"claimName":"backups"`},
	} {
		rendered := harness.RunTool(t, "helm", append([]string{"template", chart}, strings.Fields(arguments)...)...)
		for _, text := range texts {
			if !strings.Contains(rendered, text) {
				t.Errorf("with %s, the objects do not contain %s", arguments, text)
			}
		}
	}
}

// A first installation serves clients, even with off-site backups, unless its values say otherwise.
func TestChartStartsOpen(t *testing.T) {
	t.Parallel()
	if strings.Contains(harness.RunTool(t, "helm", "template", chart, "--set", "backup.url=s3://b/p"), "AWAIT_RESTORE") {
		t.Error("without awaitRestore, a new cluster waits for a restore")
	}
}

// The values for a platform's rules reach the right objects, and leave the chart's selectors and rules intact.
func TestChartPlatformValues(t *testing.T) {
	t.Parallel()
	rendered := harness.RunTool(t, "helm", "template", "a", chart, "--values", "testdata/chart/platform.yaml")
	objects := map[string]any{} // by KIND/NAME
	for document := range strings.SplitSeq(rendered, "\n---\n") {
		var object any
		harness.Must(t, yaml.Unmarshal([]byte(document), &object))
		name := field(object, "kind") + "/" + field(object, "metadata.name")
		objects[name] = object
		if field(object, "metadata.labels.team") != "storage" {
			t.Errorf("%s lacks the common labels", name)
		}
	}

	const (
		selector  = "app.kubernetes.io/instance:a app.kubernetes.io/name:pontoon"
		pod       = "StatefulSet/etcd.spec.template."
		job       = "Job/etcd-recover.spec.template."
		member    = pod + "spec.containers.0."
		antiRules = pod + "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution."
		noIDs     = "map[fsGroupChangePolicy:OnRootMismatch runAsNonRoot:true seccompProfile:map[type:RuntimeDefault]]"
	)
	for _, c := range []struct{ path, want string }{
		{"Service/etcd.spec.type", "LoadBalancer"},
		{"Service/etcd.metadata.annotations", "example.com/internal:true"},
		{"Service/etcd.spec.selector", "map[" + selector + "]"},
		{"StatefulSet/etcd.spec.selector", "map[" + selector + "]"},
		{pod + "metadata.labels", "map[" + selector + " team:storage tier:data]"},
		{pod + "spec.securityContext", noIDs},
		{pod + "spec.affinity.nodeAffinity", "key:pool"},
		{antiRules + "0.topologyKey", "rack"},
		{antiRules + "1.topologyKey", "kubernetes.io/hostname"},
		{pod + "spec.initContainers.0.name", "prepare"},
		{pod + "spec.containers.1.name", "upload"},
		{pod + "spec.volumes", "claimName:backups"},
		{member + "image", "mirror.example.com/team/pontoon@sha256:0123"},
		{member + "args", "--cluster=https://etcd-1.etcd-members:"},
		{member + "args", "--backup-dir=/backups]"},
		{member + "volumeMounts", "mountPath:/backups"},
		{member + "securityContext", "privileged:false readOnlyRootFilesystem:true"},
		{job + "metadata.labels", "map[team:storage tier:data]"},
		{job + "spec.securityContext", noIDs},
		{job + "spec.affinity.nodeAffinity", "key:pool"},
	} {
		if got := field(objects, c.path); !strings.Contains(got, c.want) {
			t.Errorf("%s is %s, which does not contain %s", c.path, got, c.want)
		}
	}
}

// Two clusters in one release do not select each other's pods.
func TestChartAsSubcharts(t *testing.T) {
	t.Parallel()
	parent := t.TempDir()
	harness.Must(t, os.CopyFS(parent+"/charts/pontoon", os.DirFS(chart)))
	harness.WriteFile(t, parent, "Chart.yaml", `
apiVersion: v2
name: parent
version: 1.0.0
dependencies: [{name: pontoon, version: "*", alias: a}, {name: pontoon, version: "*", alias: b}]`)
	objects := harness.RunTool(t, "helm", "template", parent, "--set", "a.fullnameOverride=a,b.fullnameOverride=b")
	selectors := harness.Submatches(`(?m)^  selector: (.+)$`, objects)
	slices.Sort(selectors)
	if different := slices.Compact(selectors); len(different) != 2 {
		t.Errorf("the Services have the selectors %q, want one for each cluster", different)
	}

	// The runbook's command for recovering a subchart.
	job := harness.RunTool(t, "helm", "template", parent, "-s", "charts/b/templates/recover.yaml",
		"--set", "a.fullnameOverride=a,b.fullnameOverride=b", "--set", "b.recover.member=2")
	if !strings.Contains(job, "claimName: data-b-2") {
		t.Errorf("the job does not use the volume of the second pod:\n%s", job)
	}
}

// field formats a part of a YAML value. path consists of keys and indexes, separated by dots.
func field(value any, path string) string {
	for step := range strings.SplitSeq(path, ".") {
		list, _ := value.([]any)
		if i, err := strconv.Atoi(step); err == nil && i < len(list) {
			value = list[i]
			continue
		}
		object, _ := value.(map[string]any)
		value = object[step]
	}
	return fmt.Sprint(value)
}

// The issuer of the server certificate may be shared, so members must not accept its client certificates.
func TestChartDoesNotTrustIssuer(t *testing.T) {
	t.Parallel()
	objects := harness.RunTool(t, "helm", "template", "a", chart, "--values", "testdata/chart/all.yaml")
	if strings.Contains(objects, "PONTOON_CA") || !strings.Contains(objects, "PONTOON_SERVER_CA") {
		t.Error("with cert-manager, the pods must have PONTOON_SERVER_CA, and not PONTOON_CA")
	}
}

// The alerts of a release fire for its own cluster only, even if that has never had a pod.
func TestChartAlerts(t *testing.T) {
	t.Parallel()
	objects := harness.RunTool(t, "helm", "template", "a", chart, "--namespace", "prod", "--values", "testdata/chart/all.yaml")
	rules := regexp.MustCompile(`(?s)kind: PrometheusRule.*?\nspec:\n((?:  [^\n]*\n)+)`).FindStringSubmatch(objects)[1]
	if !strings.Contains(strings.Join(strings.Fields(rules), " "), "> 2 * 5400") {
		t.Errorf("the alert for old backups ignores backup.every:\n%s", rules)
	}
	dir := t.TempDir()
	harness.WriteFile(t, dir, "rules.yml", rules)
	harness.RunTool(t, "promtool", "test", "rules", harness.WriteFile(t, dir, "test.yml", `
rule_files: [rules.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'pontoon_has_leader{job="pontoon/prod/a"}', values: '_x10 0x10'}
      - {series: 'pontoon_has_leader{job="pontoon/prod/b"}', values: '0x20'}
    promql_expr_test:
      - expr: 'group by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{labels: '{alertname="PontoonClusterDown", job="pontoon/prod/a"}', value: 1}]
      - expr: 'group by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{labels: '{alertname="PontoonNoLeader", job="pontoon/prod/a"}', value: 1}]
`))
}
