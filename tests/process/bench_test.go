package tests

import (
	"encoding/json"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"pontoon/internal/cli/bench"
)

// pontoon bench reads and writes a real member, prints its result after Ctrl-C, and explains why it cannot start.
func TestBench(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	s.start(1)
	member := s.nodes[1]
	start := func(args ...string) *process {
		common := []string{"bench", "--endpoints", member.url, "--clients", "2", "--keys", "5", "--timeout", "1m"}
		return launch(t, t.TempDir(), nil, append(common, args...)...)
	}

	// Each client sends at least one request, however slow the machine is.
	p := start("--op", "get", "--duration", "10ms", "--json")
	code := p.wait()
	var res bench.Result
	err := json.Unmarshal([]byte(p.stdout.String()), &res)
	if code != 0 || err != nil || res.Latency["get"].Count < 2 || res.ErrorCount != 0 {
		t.Errorf("exit code %d, %v: %s%s", code, err, p.stdout.String(), p.stderr.String())
	}
	member.want(http.StatusOK, http.MethodGet, "/v1/kv/bench/0000000004", "")

	p = start("--op", "put", "--duration", "1h")
	waitFor(t, "measured writes", func() bool {
		st, err := member.status()
		return err == nil && st.Revision > 20
	})
	p.signal(syscall.SIGINT)
	if code := p.wait(); code != 0 || !regexp.MustCompile(`(?s)puts/s.*interrupted`).MatchString(p.stdout.String()) {
		t.Errorf("exit code %d after Ctrl-C: %s%s", code, p.stdout.String(), p.stderr.String())
	}

	member.stop()
	p = start("--timeout", "100ms")
	if code := p.wait(); code != 1 || !strings.Contains(p.stderr.String(), "check that the members are running") {
		t.Errorf("exit code %d with a stopped member: %s", code, p.stderr.String())
	}
}

// docs/bench.md mentions only flags that exist, and explains all fields of the JSON report.
func TestBenchDocs(t *testing.T) {
	b, err := os.ReadFile("../docs/bench.md")
	if err != nil {
		t.Fatal(err)
	}
	text := string(b)
	flags := flagsOf(t, "bench")
	for _, m := range regexp.MustCompile("--([a-z][a-z-]*)").FindAllStringSubmatch(text, -1) {
		if _, ok := flags[m[1]]; !ok && m[1] != "help" {
			t.Errorf("docs/bench.md mentions the flag --%s, which does not exist", m[1])
		}
	}
	out, err := json.Marshal(bench.Result{Latency: map[string]bench.Latency{"put": {}}})
	if err != nil {
		t.Fatal(err)
	}
	var missing []string
	for _, m := range regexp.MustCompile(`"([a-z0-9_]+)":`).FindAllStringSubmatch(string(out), -1) {
		_, option := flags[strings.ReplaceAll(m[1], "_", "-")]
		if !option && !strings.Contains(text, "`"+m[1]+"`") && !slices.Contains(missing, m[1]) {
			missing = append(missing, m[1])
		}
	}
	if len(missing) > 0 {
		t.Errorf("docs/bench.md does not explain the JSON fields %v", missing)
	}
}
