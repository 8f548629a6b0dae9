// Package poll lets a test wait for a condition that no channel signals.
package poll

import "time"

// Timeout is how long a test waits for something that must happen. An idle machine needs milliseconds, a busy one much
// longer.
const Timeout = time.Minute

// T is the part of testing.TB that this package uses.
type T interface {
	Helper()
	Fatalf(format string, args ...any)
}

// Until returns when ok returns true. After Timeout, it fails the test with "timed out waiting for " followed by what.
func Until(t T, what string, ok func() bool) {
	t.Helper()
	Within(t, Timeout, what, ok)
}

// Within is like Until, with a different timeout. It calls ok less and less often, because polling takes CPU time from
// the work that the test is waiting for.
func Within(t T, timeout time.Duration, what string, ok func() bool) {
	t.Helper()
	for began := time.Now(); !ok(); {
		waited := time.Since(began)
		if waited > timeout {
			t.Fatalf("timed out waiting for %s", what)
		}
		time.Sleep(max(time.Millisecond, waited/16))
	}
}
