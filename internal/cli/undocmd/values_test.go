package undocmd

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/api"
)

func TestFormatDifferences(t *testing.T) {
	long := strings.Repeat("é", 500)
	for _, test := range []struct {
		current, restored *string
		want              string
	}{
		{new("host: b\npool: 1\n"), new("host: a\npool: 1\n"), "k\n    - host: b\n    + host: a\n      pool: 1\n"},
		{nil, new(""), "k\n    + \n"},
		{new("@@"), nil, "k\n    - @@\n"},
		{new("a\n"), new("a"), "k\n      a\n    - \n"},
		{nil, new("\x1b[2J\r\u202e"), `+ ⟨\x1b⟩[2J⟨\r⟩⟨\u202e⟩`},
		{new(long + "wrong" + long), new(long + "right" + long), "éright"},
		{nil, new(strings.Repeat("line\n", 500)), "line\n    (shortened; --dry-run shows more)\n"},
	} {
		plan := api.Plan{Values: []api.PlanValue{{Key: "k", Current: test.current, Restored: test.restored}}}
		if got := formatDifferences(&plan, brief); !strings.Contains(got, test.want) || len(got) > 1000 {
			t.Errorf("got %q, want a short text with %q", got, test.want)
		}
	}
}

func TestCreatedKeysDoNotHideOverwrittenOnes(t *testing.T) {
	plan := api.Plan{Create: api.PlanKeys{Count: 500}, Overwrite: api.PlanKeys{Count: 1}}
	plan.Values = slices.Repeat([]api.PlanValue{{Key: "a", Restored: new("x")}}, 20)
	plan.Values = append(plan.Values, api.PlanValue{Key: "z", Current: new("lost"), Restored: new("x")})
	for d, end := range map[detail]string{
		brief:    "not shown: 492 keys; --dry-run shows more\n",
		complete: "not shown: 480 keys; to see more, select fewer keys with --prefix or --match\n",
	} {
		if got := formatDifferences(&plan, d); !strings.Contains(got, "- lost") || !strings.HasSuffix(got, end) {
			t.Errorf("got:\n%swant the overwritten value, and %s", got, end)
		}
	}
}

func TestPlanShowsSubfolders(t *testing.T) {
	g := planGroup{PlanKeys: api.PlanKeys{Count: 6}}
	for key := range strings.FieldsSeq("a/jobs/1 a/jobs/2 a/jobs/3 a/name a/users/1 a/users/2") {
		g.Items = append(g.Items, api.Entry{Key: key})
	}
	if got, want := g.summary(brief), "3 keys under a/jobs/, a/name, 2 keys under a/users/"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDescribeFallback(t *testing.T) {
	start := time.Date(2020, 1, 7, 9, 0, 0, 0, time.Local)
	for want, lost := range map[string]api.Fallback{
		`^The history starts at 2020-01-07 09:00:00 \S+ Using the backup of 2020-01-06 09:00:00 \S+ \(revision 7\).\n` +
			`Changes between 2020-01-06 09:00:00 \S+ and 2020-01-06 10:00:00 \S+ are not in that backup.$`: {
			HistorySince: start,
			LostUntil:    start.Add(-23 * time.Hour),
		},
		`\nChanges between revisions 7 and 9 are not in that backup.$`:  {LostUntilRevision: 9},
		`^The history does not reach back far enough. .*revision 7\).$`: {LostUntilRevision: 7},
	} {
		got := describeFallback(&api.Plan{Revision: 7, Time: start.AddDate(0, 0, -1), Backup: &lost})
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%+v: %s\nwant %s", lost, got, want)
		}
	}
}

func TestPlanSaysHowToListMoreKeys(t *testing.T) {
	plan := api.Plan{Delete: api.PlanKeys{Count: 3, Items: []api.Entry{{Key: "a"}}}}
	if got, want := formatPlan(&plan, complete), "and 2 more; to see more, select fewer keys"; !strings.Contains(got, want) {
		t.Errorf("the plan is %q, want it to contain %q", got, want)
	}
}
