package cli

import (
	"os"
	"slices"
	"strings"
	"testing"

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
		if got := formatDifferences(&plan, false); !strings.Contains(got, test.want) || len(got) > 1000 {
			t.Errorf("got %q, want a short text with %q", got, test.want)
		}
	}
}

func TestCreatedKeysDoNotHideOverwrittenOnes(t *testing.T) {
	plan := api.Plan{Create: api.PlanKeys{Count: 500}, Overwrite: api.PlanKeys{Count: 1}}
	plan.Values = slices.Repeat([]api.PlanValue{{Key: "a", Restored: new("x")}}, 20)
	plan.Values = append(plan.Values, api.PlanValue{Key: "z", Current: new("lost"), Restored: new("x")})
	for complete, end := range map[bool]string{
		false: "not shown: 492 keys; --dry-run shows more\n",
		true:  "not shown: 480 keys; to see more, select fewer keys with --prefix or --match\n",
	} {
		if got := formatDifferences(&plan, complete); !strings.Contains(got, "- lost") || !strings.HasSuffix(got, end) {
			t.Errorf("got:\n%swant the overwritten value, and %s", got, end)
		}
	}
}

func TestPlanShowsSubfolders(t *testing.T) {
	g := planGroup{PlanKeys: api.PlanKeys{Count: 6}}
	for key := range strings.FieldsSeq("a/jobs/1 a/jobs/2 a/jobs/3 a/name a/users/1 a/users/2") {
		g.Items = append(g.Items, api.Entry{Key: key})
	}
	if got, want := g.summary(false), "3 keys under a/jobs/, a/name, 2 keys under a/users/"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestValueForTerminal(t *testing.T) {
	for value, want := range map[string]string{
		"":                "\n",
		"blå":             "blå\n",
		"a\n\n\tb\n":      "a\n\n\tb\n",
		"\x1b[2J\r\u009b": `\x1b[2J\r\u009b` + "\n",
		"\x9b\n":          `"\x9b\n"` + "\n",
	} {
		if got := forTerminal(value); got != want {
			t.Errorf("%q is shown as %q, want %q", value, got, want)
		}
	}
}

func TestReferenceToFileWithoutExtension(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("config", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for value, want := range map[string]bool{"@config": true, "config": false, "@daily": false} {
		if got := isFileReference(value); got != want {
			t.Errorf("isFileReference(%q) is %t, want %t", value, got, want)
		}
	}
}
