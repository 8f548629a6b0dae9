package effort

import "testing"

// Elsewhere skips a test that is not meant to run in this mode, and says where it runs instead. .ci/run reports all other
// skipped tests as missing.
func Elsewhere(t *testing.T, where string) {
	t.Helper()
	t.Skip("runs elsewhere: " + where)
}

// Sequential skips a slow test if the race detector is enabled. Call it only if the test does one thing at a time, so
// that the detector has nothing to find.
func Sequential(t *testing.T) {
	t.Helper()
	if Race {
		Elsewhere(t, "without the race detector")
	}
}
