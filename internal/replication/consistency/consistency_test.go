package consistency

import (
	"slices"
	"testing"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
)

func table(voters ...uint64) *membership.Table {
	t := &membership.Table{}
	for _, id := range voters {
		t.Members = append(t.Members, membership.Member{ID: id})
	}
	return t
}

// replicas simulates replicas that apply the same log.
type replicas struct {
	t        *testing.T
	table    *membership.Table
	checkers map[uint64]*Checker
	index    uint64
}

func newReplicas(t *testing.T, ids ...uint64) *replicas {
	r := &replicas{t: t, table: table(ids...), checkers: map[uint64]*Checker{}, index: 1}
	for _, id := range ids {
		r.checkers[id] = &Checker{}
	}
	return r
}

// checkpoint applies a checkpoint that leader has proposed. checksums has the checksum of each member there.
func (r *replicas) checkpoint(leader uint64, checksums map[uint64]uint64) {
	r.index++
	newest := r.checkers[leader].newest
	report := kv.Checksum{Member: leader, Index: newest.Index, Sum: newest.Checksum}
	for id, c := range r.checkers {
		c.Changed()
		c.Checkpoint(report, Checkpoint{r.index, checksums[id], true}, r.table)
	}
}

// report applies a checksum report of member about the checkpoint that is being compared.
func (r *replicas) report(member uint64) {
	about := r.checkers[member].compared
	for _, c := range r.checkers {
		c.AddReport(kv.Checksum{Member: member, Index: about.Index, Sum: about.Checksum}, r.table)
	}
}

func (r *replicas) want(standings ...Status) {
	r.t.Helper()
	for i, m := range r.table.Members {
		if got := r.checkers[m.ID].status; got != standings[i] {
			r.t.Errorf("replica %d: %v, want %v", m.ID, got, standings[i])
		}
	}
}

func TestMajorityWins(t *testing.T) {
	r := newReplicas(t, 1, 2, 3)
	r.checkpoint(1, map[uint64]uint64{1: 9, 2: 9, 3: 9})
	good := r.index
	r.checkpoint(1, map[uint64]uint64{1: 9, 2: 7, 3: 9})
	r.want(Consistent, Consistent, Consistent)
	r.checkpoint(1, map[uint64]uint64{1: 9, 2: 7, 3: 9})
	r.want(Consistent, Suspect, Consistent)
	r.report(2)
	r.want(Suspect, Suspect, Suspect)
	r.report(3)
	r.want(Consistent, Diverged, Consistent)
	if got := r.checkers[2].good; got != good {
		t.Errorf("the snapshots of replica 2 are trusted up to index %d, want %d", got, good)
	}
}

func TestTieNeedsThirdVoter(t *testing.T) {
	r := newReplicas(t, 1, 2)
	for range 2 {
		r.checkpoint(1, map[uint64]uint64{1: 9, 2: 7})
	}
	r.report(2)
	r.report(1)
	r.want(Suspect, Suspect)
	r.table = table(1, 2, 3)
	r.checkers[3] = &Checker{}
	r.checkpoint(1, map[uint64]uint64{1: 9, 2: 7, 3: 9})
	r.checkpoint(1, map[uint64]uint64{1: 9, 2: 7, 3: 9})
	r.report(3)
	r.want(Consistent, Diverged, Consistent)
}

// A learner does not break a tie, and the report of a removed member is ignored.
func TestOnlyVotersDecide(t *testing.T) {
	r := newReplicas(t, 1, 2, 3, 4)
	r.table.Members = []membership.Member{{ID: 1}, {ID: 2}, {ID: 3, Learner: true}}
	for range 2 {
		r.checkpoint(1, map[uint64]uint64{1: 9, 2: 7, 3: 9, 4: 8})
	}
	r.report(4)
	r.want(Consistent, Suspect, Consistent)
	r.report(2)
	r.report(3)
	r.want(Suspect, Suspect, Suspect)
}

func TestDissentersAreReportedOnce(t *testing.T) {
	var c Checker
	members := table(1, 2, 3)
	for index := uint64(1); index < 4; index++ {
		c.Checkpoint(kv.Checksum{Member: 1, Index: index - 1, Sum: 9}, Checkpoint{index, 9, true}, members)
		c.AddReport(kv.Checksum{Member: 2, Index: index - 1, Sum: 9}, members)
		v := c.AddReport(kv.Checksum{Member: 3, Index: index - 1, Sum: 7}, members)
		if want := index == 2; slices.Contains(v.Minority, 3) != want {
			t.Errorf("at checkpoint %d: %v", index-1, v.Minority)
		}
	}
}

func TestMajority(t *testing.T) {
	for _, tt := range []struct {
		voters  []uint64
		reports map[uint64]uint64
		want    uint64 // 0 if there is none
	}{
		{[]uint64{1}, map[uint64]uint64{1: 9}, 9},
		{[]uint64{1, 2}, map[uint64]uint64{1: 9}, 0},
		{[]uint64{1, 2}, map[uint64]uint64{1: 9, 2: 8}, 0},
		{[]uint64{1, 2}, map[uint64]uint64{1: 9, 2: 9}, 9},
		{[]uint64{1, 2, 3}, map[uint64]uint64{1: 9, 2: 8, 3: 8}, 8},
		{[]uint64{1, 2, 3}, map[uint64]uint64{1: 9, 2: 8, 3: 7}, 0},
		{[]uint64{1, 2, 3}, map[uint64]uint64{1: 9, 4: 9, 5: 9}, 0}, // learners do not count
		{[]uint64{1, 2, 3, 4}, map[uint64]uint64{1: 9, 2: 9, 3: 8, 4: 8}, 0},
		{nil, map[uint64]uint64{1: 9}, 0},
	} {
		if got, found := majority(tt.voters, tt.reports); got != tt.want || found != (tt.want != 0) {
			t.Errorf("%v of %v: %d, %v", tt.reports, tt.voters, got, found)
		}
	}
}

// There are no checkpoints while the store is idle, and one every few ticks otherwise. Lost proposals are repeated.
func TestPace(t *testing.T) {
	var p Pace
	due := func(r Summary, from, to uint64) (ticks []uint64) {
		for tick := from; tick < to; tick++ {
			if p.CheckpointDue(r, tick) {
				ticks = append(ticks, tick)
			}
		}
		return ticks
	}
	if got := due(Summary{}, 100, 200); got != nil {
		t.Errorf("idle: checkpoints at %v", got)
	}
	r := Summary{Wanted: true, Newest: Checkpoint{Index: 7}}
	if got := due(r, 200, 260); !slices.Equal(got, []uint64{200, 250}) {
		t.Errorf("first one lost: checkpoints at %v", got)
	}
	r.Newest.Index = 8
	if got := due(r, 260, 261); !slices.Equal(got, []uint64{260}) {
		t.Errorf("next one: checkpoints at %v", got)
	}

	doubt := Summary{Status: Suspect, Compared: Checkpoint{Index: 8}}
	var reports []uint64
	for tick := uint64(300); tick < 330; tick++ {
		if p.ReportDue(doubt, tick) {
			reports = append(reports, tick)
		}
	}
	if !slices.Equal(reports, []uint64{300, 320}) {
		t.Errorf("reports at %v", reports)
	}
}
