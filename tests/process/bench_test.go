package process

import (
	"encoding/json"
	"net/http"
	"regexp"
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
	if code := p.Wait(); code != 0 {
		t.Errorf("bench exited with code %d, want 0: %s%s", code, p.Stdout(), p.Stderr())
	}
	var res bench.Result
	if err := json.Unmarshal([]byte(p.Stdout()), &res); err != nil {
		t.Fatalf("could not decode the output of bench: %v: %s%s", err, p.Stdout(), p.Stderr())
	}
	if gets := res.Latency["get"].Count; gets < 2 || res.ErrorCount != 0 {
		t.Errorf("bench reports %d gets and %d errors, want at least 2 gets and no errors: %s%s",
			gets, res.ErrorCount, p.Stdout(), p.Stderr())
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
