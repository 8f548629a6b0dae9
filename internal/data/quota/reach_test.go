//go:build long

package quota

import (
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"regexp"
	"strconv"
	"testing"
	"time"

	"pontoon/internal/data/kv"
)

// The table in docs/undo.md says how far back the history reaches at least.
func TestReachTable(t *testing.T) {
	page, err := os.ReadFile("../../../docs/undo.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile(`(?m)^\| (\d+) \| (\d+) (days|h|min) \| (\d+) (days|h|min) \|$`).FindAllStringSubmatch(string(page), -1)
	if len(rows) < 3 {
		t.Fatalf("the table has only %d rows", len(rows))
	}

	units := map[string]time.Duration{"days": 24 * time.Hour, "h": time.Hour, "min": time.Minute}
	for _, row := range rows {
		rate, _ := strconv.Atoi(row[1]) // digits
		for column, valueBytes := range []int{32, 1024} {
			number, _ := strconv.Atoi(row[2+2*column])
			want := time.Duration(number) * units[row[3+2*column]]
			got := shortestReach(rate, valueBytes)
			if got < want*9/10 || got > want*12/10 {
				t.Errorf("%d writes of %d bytes per second: the history reaches back %v; the table says %v", rate, valueBytes, got, want)
			}
		}
	}
}

// shortestReach overwrites random keys out of 10,000 with incompressible values, and returns the least that the history
// covers after any of its first drops.
func shortestReach(writesPerSecond, valueBytes int) time.Duration {
	const keys = 10_000
	state := kv.NewClusterState()
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	apply := func(c kv.Command) { state.Apply(state.Applied()+1, &kv.Batch{Commands: []kv.Command{c}}, nil) }
	put := func(key int) {
		value := make([]byte, valueBytes)
		rand.Read(value)
		apply(kv.Command{Op: kv.OpPut, Key: fmt.Sprintf("app/config/%09d", key), Value: value, Wall: now.UnixMilli()})
	}
	for key := range keys {
		put(key)
	}

	r := Retention{Allowance: 32 << 20, Monitor: &Monitor{}}
	r.Monitor.SetMaxData(2 << 30)
	r.Monitor.SetData(state.Memory())
	shortest := MaxHistoryAge
	for drops := 0; drops < 5; {
		// Checking less often as the history grows is much faster, and hardly changes the result.
		covered := now.Sub(state.History().FirstTime())
		for range max(sampleEvery, covered/100) / time.Second {
			now = now.Add(time.Second)
			for range writesPerSecond {
				put(mathrand.N(keys))
			}
		}
		c := r.Next(now, state.History())
		if c == nil {
			continue
		}
		apply(*c)
		if c.Op == kv.OpDropHistory {
			drops++
			shortest = min(shortest, now.Sub(state.History().FirstTime()))
		}
	}
	return shortest
}

// A block has room for the objects of 10,000 Kubernetes nodes, so their heartbeats are stored as differences.
func TestHeartbeatsAreCompressed(t *testing.T) {
	const nodes, changes = 10_000, 200_000
	c := newTestCluster(2 << 30)
	c.leader.Allowance = 32 << 20
	c.pass(time.Minute)
	for i := range changes {
		c.apply(kv.Command{Op: kv.OpPut, Key: fmt.Sprint("nodes/", i%nodes), Value: fmt.Appendf(nil, "%900d", i)})
	}
	if size := c.state.History().Bytes() / changes; size > 200 {
		t.Errorf("a change takes %d bytes", size)
	}
}
