package storage

import (
	"strings"
	"testing"
	"testing/synctest"
)

func TestInspectRefusesRunningMember(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		if _, _, err := Inspect(d.Dir, 1, quietLog); err == nil || !strings.Contains(err.Error(), "in use by process") {
			t.Error(err)
		}
	})
	d.mustClose(t)
	_, _, err := Inspect(d.Dir, 1, quietLog)
	must(t, err)
}
