package backup

import (
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/logging"
)

// The status recommends only settings that the member accepts.
func TestProblemsNameEtcdSettings(t *testing.T) {
	cfg, err := config.Parse([]string{"etcd"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	s, err := NewSchedule(&cfg, 1, nil, nil, nil, logging.TrackFailures(zap.NewNop()))
	if err != nil {
		t.Fatal(err)
	}
	for _, task := range []task{writeTask, extraTask, verifyTask, pruneTask, measureTask, makeRoomTask} {
		s.report(task, s.errNoRoom())
	}

	got := strings.Join(logging.Failures(s.Log), "\n")
	if !strings.Contains(got, "check that PONTOON_BACKUP_DIR") || strings.Contains(got, "--") || strings.Contains(got, "%") {
		t.Errorf("the problems are %q, want PONTOON_BACKUP_DIR and none of Pontoon's flags", got)
	}
}
