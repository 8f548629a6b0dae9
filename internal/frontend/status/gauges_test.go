package status

import (
	"testing"

	"pontoon/internal/base/membership"
)

// A member is recovering from its start without data until it has its final role.
func TestRecoveringGauge(t *testing.T) {
	r := newReporter(t, nil, nil)
	cfg := r.o.Config
	for _, x := range []struct {
		name    string
		members []membership.Member
		want    bool
	}{
		{"before the first snapshot", nil, true},
		{"before the promotion", []membership.Member{{ID: cfg.ID, Learner: true, Promote: true}}, true},
		{"a permanent learner", []membership.Member{{ID: cfg.ID, Learner: true}}, false},
		{"a voter", []membership.Member{{ID: cfg.ID}, {ID: cfg.ID + 1, Learner: true, Promote: true}}, false},
	} {
		r.o.Raft.Status.Members.Store(&membership.Table{Members: x.members})
		if got := r.Gauges().Recovering; got != x.want {
			t.Errorf("%s: %v", x.name, got)
		}
	}
}
