package core

import (
	"strings"
	"testing"

	"pontoon/internal/base/errs"
)

// Hints name commands instead of requests.
func TestHintsOfMembers(t *testing.T) {
	for _, err := range errs.All() {
		hint := errs.Find(err).Hint
		if got := cliHint(hint); strings.Contains(got, "GET ") || strings.Contains(got, "POST ") || strings.Contains(got, "?") {
			t.Errorf("%q becomes %q", hint, got)
		}
	}
	for hint, want := range map[string]string{
		errs.Find(errs.NoLeader).Hint:      "(pontoon status); if they are lost for good, see pontoon recover --help",
		errs.Find(errs.QuorumAtRisk).Hint:  "which members are active); to remove a member anyway, use --force",
		errs.Find(errs.QuotaExceeded).Hint: "(pontoon token update NAME); reads and deletes still work",
	} {
		if got := cliHint(hint); !strings.HasSuffix(got, want) {
			t.Errorf("%q becomes %q", hint, got)
		}
	}
}
