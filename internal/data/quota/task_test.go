package quota

import (
	"io/fs"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/logging"
)

func TestFailedDiskCheckIsReported(t *testing.T) {
	log := logging.TrackFailures(zap.NewNop())
	var m Monitor
	for _, err := range []error{fs.ErrNotExist, nil} {
		m.CheckDisk(func() (int64, error) { return 1 << 30, err }, log)
		if got := logging.Failures(log); (got != nil) != (err != nil) {
			t.Errorf("after the error %v, the failures are %q", err, got)
		}
	}
}
