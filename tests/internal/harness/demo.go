package harness

import (
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
)

// StartDemo starts pontoon demo, and waits until it shows what to try. The demo creates its temporary files in temp.
func StartDemo(t *testing.T, temp string, args ...string) *Process {
	t.Helper()
	// An environment variable meant for a server must not affect the demo's members.
	env := []string{"TMPDIR=" + temp, "PONTOON_PORT=1"}
	p := Launch(t, t.TempDir(), env, append([]string{"demo"}, args...)...)
	poll.Until(t, "the demo to start", func() bool {
		if !p.Running() {
			t.Fatalf("%s: exit code %d\n%s%s", p.Name, p.Wait(), p.Stdout(), p.Stderr())
		}
		return strings.Contains(p.Stdout(), "Press Ctrl-C")
	})
	return p
}
