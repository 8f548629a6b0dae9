//go:build long

package process

import (
	"net/http"
	"path/filepath"
	"regexp"
	"testing"

	"pontoon/tests/internal/harness"
)

// A program whose TTL was raised stops its command once the cluster awaits a restore. The shell script has no such
// constant, and gives up after a few seconds without a renewal.
func TestExamplesHoldNoLockThroughRestore(t *testing.T) {
	t.Parallel()
	for language, hour := range map[string]string{"Python": "3600", "JavaScript": "3_600_000"} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			example := exampleCommand(t, language)
			source := regexp.MustCompile(`\bTTL = [\d_]+`).ReplaceAllString(harness.ReadFile(t, example[1]), "TTL = "+hour)
			example[1] = harness.WriteFile(t, t.TempDir(), filepath.Base(example[1]), source)

			s := harness.StartCluster(t, 1)
			holder := runExample(t, example, []string{"PONTOON_ENDPOINTS=" + s.ClientURL(1)}, "lock", "job", "sleep", "1000")
			s.Procs[1].WaitForStatus(http.StatusOK, http.MethodGet, "/v1/kv/job", "")
			s.Kill(1)
			s.DeleteData(1)
			s.Spawn(1, "--await-restore")
			holder.WantExit(1)
			holder.WaitForLog("lost the lock")
		})
	}
}
