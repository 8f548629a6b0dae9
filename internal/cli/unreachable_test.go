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
	if code != 1 {
		t.Errorf("the exit code is %d, want 1\n%s", code, stderr)
	}
	if want := "refused; trying again"; !strings.Contains(first, want) {
		t.Errorf("the first line of stderr is %q, want it to contain %q", first, want)
	}
	if want := "check that the members are running"; !strings.Contains(last, want) || strings.Count(last, "\n") != 1 {
		t.Errorf("the rest of stderr is %q, want one line that contains %q", last, want)
	}
}
