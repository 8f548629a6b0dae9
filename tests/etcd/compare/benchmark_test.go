package compare

import (
	"fmt"
	"os/exec"
	"strconv"
	"strings"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// benchmark is a run of etcd's benchmark tool.
type benchmark struct {
	*pontoontest.Process
	cluster *cluster
}

// benchmark starts the tool against the given members. The arguments are formatted as with fmt.Sprintf, and split at
// spaces.
func (c *cluster) benchmark(members []*member, format string, values ...any) benchmark {
	c.Helper()
	args := strings.Fields(fmt.Sprintf(format, values...))
	args = append(args, "--endpoints="+strings.Join(launch.Endpoints(members...), ","))
	if cert := c.certificate; cert != nil {
		args = append(args, "--cert="+cert.Pair, "--key="+cert.Pair, "--cacert="+cert.CA)
	}
	cmd := exec.Command(launch.Tool(c.T, launch.Benchmark), args...)
	return benchmark{pontoontest.Run(c.T, cmd), c}
}

// wait waits for the end of the run, and returns its report. The test fails if a request has failed.
func (b benchmark) wait() string {
	c := b.cluster
	c.Helper()
	c.waitLong("the end of the benchmark", func() bool { return !b.Running() })
	code := b.Wait()
	if code != 0 || strings.Contains(b.Stdout(), "Error distribution") {
		c.Fatalf("the benchmark exited with code %d, want 0 and no errors:\n%s", code, b.Stdout())
	}
	return b.Stdout()
}

// perSecond waits for the end of the run, and returns its throughput.
func (b benchmark) perSecond() float64 { return b.figure(`Requests/sec:\s*([\d.]+)`) }

// medianMillis waits for the end of the run, and returns its median latency in milliseconds.
func (b benchmark) medianMillis() float64 { return 1000 * b.figure(`50% in ([\d.]+) secs`) }

func (b benchmark) figure(pattern string) float64 {
	c := b.cluster
	c.Helper()
	found := harness.Submatches(pattern, b.wait())
	if len(found) != 1 {
		c.Fatalf("the benchmark's report has %d matches for %s, want 1:\n%s", len(found), pattern, b.Stdout())
	}
	figure, err := strconv.ParseFloat(found[0], 64)
	harness.Must(c, err)
	return figure
}

// writeAll writes a number of keys once each. The tool chooses a new random value for each run, so a later run replaces
// the values completely. That is the worst case for Pontoon's history, which cannot compress such changes.
func (c *cluster) writeAll(keys, valueBytes int) {
	c.Helper()
	c.benchmark(c.members, "put --sequential-keys --key-space-size=%d --total=%[1]d --val-size=%d --clients=64 --conns=4",
		keys, valueBytes).wait()
}
