package lint

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	runMutants = flag.Int("mutants", 0,
		"TestMutants: test this many mutants, spread over the list; make mutants tests all of them")
	oneMutant = flag.String("mutant", "", "with -mutants: test only mutants whose names match this pattern")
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

// mutants lists all known bugs, grouped like the packages in ARCHITECTURE.md.
var mutants = slices.Concat(raftMutants, dataMutants, diskMutants, apiMutants, operationMutants)

// TestMutants checks that the code of each mutant still exists. With -mutants, it also builds some of them, one after
// the other, and checks that their tests fail.
func TestMutants(t *testing.T) {
	t.Chdir(root)
	if len(mutants) < 25 {
		t.Errorf("only %d mutants", len(mutants))
	}
	only, err := regexp.Compile(*oneMutant)
	if err != nil {
		t.Fatal(err)
	}
	var chosen []mutant
	for _, m := range mutants {
		b, err := os.ReadFile(m.file)
		if err != nil {
			t.Fatal(err)
		}
		if n := bytes.Count(b, []byte(m.before)); n != 1 || m.before == m.after {
			t.Errorf("%s: found %d times in %s, want once:\n%s", m.name, n, m.file, m.before)
		} else if only.MatchString(m.name) {
			chosen = append(chosen, m)
		}
	}
	n := min(*runMutants, len(chosen))
	for i := range n {
		m := chosen[i*len(chosen)/n]
		start := time.Now()
		killer, err := m.run(t)
		took := time.Since(start).Round(100 * time.Millisecond)
		if err != nil {
			t.Errorf("NOT FOUND  %-80s %v: %v", m.name, took, err)
		} else {
			t.Logf("found      %-80s %6v  %s", m.name, took, killer)
		}
	}
}

// run builds the mutant with an overlay, which leaves the source unchanged, and returns the test that failed.
func (m *mutant) run(t *testing.T) (killer string, err error) {
	source, err := os.ReadFile(m.file)
	if err != nil {
		return "", err
	}
	source = bytes.Replace(source, []byte(m.before), []byte(m.after), 1)
	dir := t.TempDir()
	abs, err := filepath.Abs(m.file)
	if err != nil {
		return "", err
	}
	broken := filepath.Join(dir, filepath.Base(m.file))
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{abs: broken}})
	if err != nil {
		return "", err
	}
	overlayFile := filepath.Join(dir, "overlay.json")
	if err := errors.Join(os.WriteFile(broken, source, 0o600), os.WriteFile(overlayFile, overlay, 0o600)); err != nil {
		return "", err
	}
	pkg := cmp.Or(m.in, "./"+filepath.Dir(m.file))
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	args := []string{"test", "-count=1", "-failfast", "-vet=off", "-timeout=9m", "-run", m.test, pkg}
	if strings.HasPrefix(m.test, "TestSim$") {
		args = append(args, "-sim.all")
	}
	cmd := exec.CommandContext(ctx, "go", args...)
	// In GOFLAGS, the overlay also applies to the program that process tests build.
	cmd.Env = append(os.Environ(), "RAPID_NOFAILFILE=true", "GOFLAGS=-overlay="+overlayFile)
	out, err := cmd.CombinedOutput()
	switch failed := regexp.MustCompile(`(?m)^--- FAIL: (\S+)|^(panic: .*)`).FindSubmatch(out); {
	case err == nil && bytes.Contains(out, []byte("no tests to run")):
		return "", fmt.Errorf("no test matches %s", m.test)
	case err == nil:
		return "", fmt.Errorf("%s passed", m.test)
	case failed == nil:
		return "", fmt.Errorf("go test failed, but none of its tests: %.2000s", out)
	default:
		return strings.TrimSpace(string(slices.Concat(failed[1], failed[2]))), nil
	}
}
