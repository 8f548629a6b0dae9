package process

import (
	"encoding/json"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"pontoon/internal/cli/bench"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// pontoon bench reads and writes a real member, prints its result after Ctrl-C, and explains why it cannot start.
func TestBench(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	member := s.Procs[1]
	start := func(args ...string) *harness.Process {
		common := []string{"bench", "--endpoints", member.URL, "--clients", "2", "--keys", "5", "--timeout", "1m"}
		return harness.Launch(t, t.TempDir(), nil, append(common, args...)...)
	}

	// Each client sends at least one request, however slow the machine is.
	p := start("--op", "get", "--duration", "10ms", "--json")
	code := p.Wait()
	var res bench.Result
	err := json.Unmarshal([]byte(p.Stdout()), &res)
	if code != 0 || err != nil || res.Latency["get"].Count < 2 || res.ErrorCount != 0 {
		t.Errorf("exit code %d, %v: %s%s", code, err, p.Stdout(), p.Stderr())
	}
	member.Want(http.StatusOK, http.MethodGet, "/v1/kv/bench/0000000004", "")

	p = start("--op", "put", "--duration", "1h")
	poll.Until(t, "measured writes", func() bool { return member.Status().Revision > 20 })
	p.Signal(syscall.SIGINT)
	if code := p.Wait(); code != 0 || !regexp.MustCompile(`(?s)puts/s.*interrupted`).MatchString(p.Stdout()) {
		t.Errorf("exit code %d after Ctrl-C: %s%s", code, p.Stdout(), p.Stderr())
	}

	member.Stop()
	p = start("--timeout", "100ms")
	if code := p.Wait(); code != 1 || !p.Logged("check that the members are running") {
		t.Errorf("exit code %d with a stopped member: %s", code, p.Stderr())
	}
}

// docs/contributing/bench.md mentions only flags that exist, and explains all fields of the JSON report.
func TestBenchDocs(t *testing.T) {
	text := harness.ReadFile(t, "../../docs/contributing/bench.md")
	flags := harness.FlagsOf(t, "bench")
	maps.Copy(flags, harness.FlagsOf(t, "connection"))
	for _, m := range regexp.MustCompile("--([a-z][a-z-]*)").FindAllStringSubmatch(text, -1) {
		if _, ok := flags[m[1]]; !ok && m[1] != "help" {
			t.Errorf("docs/contributing/bench.md mentions the flag --%s, which does not exist", m[1])
		}
	}
	out, err := json.Marshal(bench.Result{Latency: map[string]bench.Latency{"put": {}}})
	harness.Must(t, err)
	var missing []string
	for _, m := range regexp.MustCompile(`"([a-z0-9_]+)":`).FindAllStringSubmatch(string(out), -1) {
		_, option := flags[strings.ReplaceAll(m[1], "_", "-")]
		if !option && !strings.Contains(text, "`"+m[1]+"`") && !slices.Contains(missing, m[1]) {
			missing = append(missing, m[1])
		}
	}
	if len(missing) > 0 {
		t.Errorf("docs/contributing/bench.md does not explain the JSON fields %v", missing)
	}
}
