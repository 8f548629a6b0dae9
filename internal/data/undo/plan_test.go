package undo

import (
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/data/record"
)

// groupsOf returns the names of the groups that have keys.
func groupsOf(p *api.Plan) (names string) {
	for name, group := range map[string]api.PlanKeys{
		"create": p.Create, "overwrite": p.Overwrite, "delete": p.Delete, "keep": p.Keep, "leased": p.Leased,
	} {
		names += strings.Repeat(name, group.Count)
	}
	return names
}

func TestPlanner(t *testing.T) {
	const mistake, later = 5, 9
	deleted := Version{Value: []byte("old"), Exists: true}
	replaced := Version{Value: []byte("old"), Exists: true, ReplacedBy: mistake}
	created := Version{ReplacedBy: mistake}
	leased := Version{Value: []byte("old"), Exists: true, Leased: true}
	entry := func(value string, revision int64) record.Entry {
		return record.Entry{Value: []byte(value), ModRevision: revision}
	}

	planners := [4]Planner{{}, {Overwrite: true}, {Delete: true}, {Overwrite: true, Leases: true}}
	for _, row := range []struct {
		name string
		old  Version
		now  record.Entry
		want [4]string // for each of the planners
	}{
		{"deleted", deleted, record.Entry{}, [4]string{"create", "create", "create", "create"}},
		{"deleted with an empty value", Version{Exists: true}, record.Entry{}, [4]string{"create", "create", "create", "create"}},
		{"deleted, and back", deleted, entry("old", later), [4]string{}},
		{"deleted, and written again", deleted, entry("new", later), [4]string{"keep", "overwrite", "keep", "overwrite"}},
		{"replaced", replaced, entry("bad", mistake), [4]string{"overwrite", "overwrite", "overwrite", "overwrite"}},
		{"replaced twice", replaced, entry("new", later), [4]string{"keep", "overwrite", "keep", "overwrite"}},
		{"replaced, then deleted", replaced, record.Entry{}, [4]string{"keep", "create", "keep", "create"}},
		{"created", created, entry("", mistake), [4]string{"delete", "delete", "delete", "delete"}},
		{"created, and written again", created, entry("new", later), [4]string{"keep", "delete", "delete", "delete"}},
		{"created, then deleted", created, record.Entry{}, [4]string{}},
		{"had a lease", leased, record.Entry{}, [4]string{"leased", "leased", "leased", "create"}},
		{"has a lease", deleted, record.Entry{ModRevision: later, Lease: 1}, [4]string{"leased", "leased", "leased", "overwrite"}},
	} {
		for i, p := range planners {
			changes := p.Add(&row.old, &row.now)
			if got := groupsOf(&p.Plan); got != row.want[i] || changes != (p.Plan.Changes() == 1) {
				t.Errorf("%s, planner %d: %q, changes is %v; want %q", row.name, i, got, changes, row.want[i])
			}
		}
	}
}

func TestPlanCountsMoreKeysThanItLists(t *testing.T) {
	var p Planner
	for range 1000 {
		p.Add(&Version{Key: strings.Repeat("k", 1024-64), Exists: true}, &record.Entry{})
	}
	if group := p.Plan.Create; group.Count != 1000 || len(group.Items) != maxListedBytes/1024 {
		t.Errorf("%d keys, of which %d are listed", group.Count, len(group.Items))
	}
}

func TestPlanWithCountsOnly(t *testing.T) {
	p := Planner{CountsOnly: true}
	changes := p.Add(&Version{Key: "k", Exists: true}, &record.Entry{})
	if !changes || p.Plan.Create.Count != 1 || p.Plan.Create.Items != nil || p.Plan.Values != nil {
		t.Errorf("changes is %v, and the plan is %+v; want one created key that is not listed", changes, p.Plan)
	}
}

func TestPlanValuesAreLimited(t *testing.T) {
	var p Planner
	create := func(key, value string) {
		p.Add(&Version{Key: key, Value: []byte(value), Exists: true}, &record.Entry{})
	}
	create("\xff", "binary key")
	create("large", strings.Repeat("x", maxValuesBytes))
	for range 2 * maxValueKeys {
		create("created", "")
	}
	now := record.Entry{Value: []byte("new"), ModRevision: 7}
	p.Add(&Version{Key: "kept", Exists: true}, &now)
	p.Add(&Version{Key: "deleted", ReplacedBy: 7}, &now)

	var got strings.Builder
	for _, v := range p.Plan.Values {
		got.WriteString(v.Key + " ")
		if (v.Current == nil) != (v.Key == "created") || (v.Restored == nil) != (v.Key == "deleted") {
			t.Errorf("wrong values: %+v", v)
		}
	}
	if want := strings.Repeat("created ", maxValueKeys-2) + "deleted "; got.String() != want {
		t.Errorf("got the values of %q, want %q", &got, want)
	}
}

func TestPlanHasValuesOfStart(t *testing.T) {
	p := Planner{Start: "b"}
	for _, key := range []string{"a", "b", "c"} {
		p.Add(&Version{Key: key, Value: make([]byte, 2*maxValuesBytes), Exists: true}, &record.Entry{})
	}
	if len(p.Plan.Values) != 1 || p.Plan.Values[0].Key != "b" {
		t.Errorf("the plan has the values of %d keys, want only those of its start", len(p.Plan.Values))
	}
}
