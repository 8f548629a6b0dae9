//go:build long

package logging

import (
	"testing"
	"time"
)

// A blocked log delays the end of the process for a second only.
func TestSyncIsBounded(t *testing.T) {
	log, _, _ := stalled(t)
	start := time.Now()
	if err := log.Sync(); err == nil || time.Since(start) < syncTimeout {
		t.Errorf("Sync returned %v after %v, want an error after at least %v", err, time.Since(start), syncTimeout)
	}
}
