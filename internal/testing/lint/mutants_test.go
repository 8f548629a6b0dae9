//go:build mutants

package lint

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// mutant is a plausible bug, and the test that must find it. If no test finds it, the code has a rule that is not
// tested.
type mutant struct {
	name          string // what it breaks, as a user would see it
	file          string
	before, after string // before must occur exactly once in file
	test          string // -run pattern
	in            string // package of the test; by default that of file
}

// TestMutants adds each bug to the code, and checks that its test fails. A mutant matches the text of the source, so
// this file has a build tag: only "make mutants" runs it, and editing a line never breaks go test.
func TestMutants(t *testing.T) {
	t.Chdir(root)
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			failed, err := m.run(m.overlay(t))
			if err != nil {
				t.Fatal(err)
			}
			t.Log("found by", failed)
		})
	}
}

// TestMutantsMatch checks only that each mutant still matches the source. Unlike TestMutants, it takes no time.
func TestMutantsMatch(t *testing.T) {
	t.Chdir(root)
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) { m.overlay(t) })
	}
}

// overlay returns a file for the -overlay flag of the go command, which adds the bug without changing the source.
func (m *mutant) overlay(t *testing.T) string {
	source := read(t, m.file)
	if n := strings.Count(source, m.before); n != 1 {
		t.Fatalf("%s contains this text %d times, want once; update the mutant:\n%s", m.file, n, m.before)
	}
	dir := t.TempDir()
	broken, overlay := filepath.Join(dir, "broken.go"), filepath.Join(dir, "overlay.json")
	original, err := filepath.Abs(m.file)
	err = errors.Join(err,
		os.WriteFile(broken, []byte(strings.Replace(source, m.before, m.after, 1)), 0o600),
		os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, original, broken), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return overlay
}

// run runs the mutant's tests with the overlay, and returns the one that failed.
func (m *mutant) run(overlay string) (failed string, err error) {
	pkg := cmp.Or(m.in, "./"+filepath.Dir(m.file))
	args := []string{"test", "-tags=long", "-count=1", "-failfast", "-vet=off", "-timeout=9m", "-run", m.test, pkg}
	cmd := exec.Command("go", args...)
	// In GOFLAGS, the overlay also applies to the binary that process tests build.
	cmd.Env = append(os.Environ(), "RAPID_NOFAILFILE=true", "GOFLAGS=-overlay="+overlay)
	out, err := cmd.CombinedOutput()
	switch match := regexp.MustCompile(`(?m)^--- FAIL: (\S+)|^(panic: .*)`).FindSubmatch(out); {
	case err == nil && bytes.Contains(out, []byte("no tests to run")):
		return "", fmt.Errorf("no test matches %s", m.test)
	case err == nil:
		return "", fmt.Errorf("%s passed", m.test)
	case match == nil:
		return "", fmt.Errorf("go test failed, but none of its tests did: %.2000s", out)
	default:
		return strings.TrimSpace(string(slices.Concat(match[1], match[2]))), nil
	}
}
