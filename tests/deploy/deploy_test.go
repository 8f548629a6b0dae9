package deploy

import (
	"encoding/json"
	"maps"
	"regexp"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// These tests run the files in deploy/, or check them with the programs that they are for.

// Every alert links to the section that names it, and that page names no other alerts.
func TestDeployAlertsAreDocumented(t *testing.T) {
	t.Parallel()
	linked, explained := map[string]string{}, map[string]string{}
	rule := regexp.MustCompile(`(?s)- alert: (\w+)\n.*?runbook_url: (\S+)`)
	for _, m := range rule.FindAllStringSubmatch(harness.ReadFile(t, "../../deploy/alerts.yml"), -1) {
		linked[m[1]] = m[2]
	}
	for section := range strings.SplitSeq(harness.ReadFile(t, "../../docs/reference/alerts.md"), "\n## ") {
		heading, text, _ := strings.Cut(section, "\n")
		for _, alert := range harness.Submatches("`(Pontoon\\w+)`", text) {
			explained[alert] = "docs/reference/alerts.md#" + strings.ReplaceAll(strings.ToLower(heading), " ", "-")
		}
	}
	if !maps.Equal(linked, explained) || len(linked) == 0 {
		t.Errorf("the alerts link to\n%v\nbut are explained in\n%v", linked, explained)
	}
}

// Every metric that the alert rules and the dashboard use exists. The names of counters, and no others, end in _total.
func TestDeployMetrics(t *testing.T) {
	t.Parallel()
	has := map[string]bool{}
	row := regexp.MustCompile("(?m)^\\| `(\\w+)` \\| (\\w+) ")
	for _, m := range row.FindAllStringSubmatch(harness.ReadFile(t, "../../docs/reference/metrics.gen.md"), -1) {
		has[m[1]], has[m[1]+"_bucket"] = m[2] != "histogram", m[2] == "histogram"
		if (m[2] == "counter") != strings.HasSuffix(m[1], "_total") {
			t.Errorf("%s is a %s; counters, and nothing else, end in _total", m[1], m[2])
		}
	}
	for _, file := range []string{"alerts.yml", "dashboard.json"} {
		text := harness.ReadFile(t, "../../deploy/"+file)
		if strings.HasSuffix(file, ".json") && !json.Valid([]byte(text)) {
			t.Errorf("%s is not valid JSON", file)
		}
		used := harness.Submatches(`\b((?:pontoon|grpc_server)_[a-z_]+)`, text)
		for _, name := range used {
			if !has[name] {
				t.Errorf("%s uses the metric %s, which does not exist", file, name)
			}
		}
		if len(used) < 10 {
			t.Errorf("%s: found only %d metrics, want at least 10", file, len(used))
		}
	}
}
