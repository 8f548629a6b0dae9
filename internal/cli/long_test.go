//go:build long

package cli

import (
	"strings"
	"testing"
)

// A command that cannot reach the cluster reports the first error early, while it keeps trying.
func TestUnreachableClusterIsReported(t *testing.T) {
	t.Parallel()
	code, _, stderr := runCommand(t, "get", "a", "--endpoints", "127.0.0.1:1", "--timeout", "2500ms")
	first, last, _ := strings.Cut(stderr, "\n")
	if code != 1 || !strings.Contains(first, "refused; trying again") ||
		!strings.Contains(last, "check that the members are running") || strings.Count(last, "\n") != 1 {
		t.Errorf("exit code %d\n%s", code, stderr)
	}
}
