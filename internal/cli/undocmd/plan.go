package undocmd

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/base/shell"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/data/undo"
)

// matchAll is the flag that selects all keys, quoted for this operating system's shells.
var matchAll = "--match " + shell.Quote("*")

// This file contains what undo and restore share: their flags, and how they show a plan and ask for confirmation.

// planFlags are the flags of the commands that bring keys back.
type planFlags struct {
	prefixes, patterns []string
	overwrite, delete  bool
	dryRun             bool
	yes                *bool
}

func addPlanFlags(c *cobra.Command) *planFlags {
	p := &planFlags{}
	f := c.Flags()
	add := func(list *[]string) func(string) error {
		return func(s string) error {
			*list = append(*list, s)
			if s == "" { // as in a script with an unset variable
				return errors.New("must not be empty; " + matchAll + " selects all keys")
			}
			return nil
		}
	}
	f.Func("prefix", "select the keys that start with `P` (repeatable)", add(&p.prefixes))
	f.Func("match", "select the keys that match `PATTERN`, where * matches anything, even slashes (repeatable)", add(&p.patterns))
	f.BoolVar(&p.overwrite, "overwrite", false, "also revert the keys that have been written since")
	f.BoolVar(&p.delete, "delete", false, "also delete the keys that have been created since")
	f.BoolVar(&p.dryRun, "dry-run", false, "only print the plan, with more keys and values")
	p.yes = core.AddYesFlag(c)
	c.MarkFlagsMutuallyExclusive("prefix", "match") // users could expect either the union or the intersection
	return p
}

func (f *planFlags) selectsKeys() bool { return len(f.prefixes) > 0 || len(f.patterns) > 0 }

// detail says how much of a plan is shown.
type detail int

const (
	brief    detail = iota // the plan and its confirmation prompt fit on one screen
	complete               // all keys and values that the member has sent
)

func (f *planFlags) detail() detail {
	if f.dryRun {
		return complete
	}
	return brief
}

// addTo sets the query options of /v1/undo that correspond to the flags.
func (f *planFlags) addTo(q url.Values) {
	q["prefix"] = f.prefixes
	q["match"] = f.patterns
	q.Set("overwrite", strconv.FormatBool(f.overwrite))
	q.Set("delete", strconv.FormatBool(f.delete))
}

// showPlan prints a plan, and the cluster that it is for. The plan is the output of a dry run; otherwise it goes to
// standard error with the question.
func showPlan(c *core.Call, f *planFlags, p *api.Plan, title string) error {
	cluster, err := c.DescribeCluster()
	if err != nil {
		return err
	}
	if !showsValues(c, f) {
		p.Values = nil
	}
	text := cluster + "\n" + title + "\n" + formatPlan(p, f.detail()) + formatDifferences(p, f.detail()) +
		formatWarnings(p)
	if f.dryRun {
		return c.Output(p, text)
	}
	c.PrintErr(text)
	return nil
}

// showsValues reports whether a plan includes values. They are for a person, and must stay out of a pipeline's log.
func showsValues(c *core.Call, f *planFlags) bool {
	if *f.yes {
		return c.CanAsk() && core.IsTerminal(c.ErrOrStderr())
	}
	return f.dryRun || c.CanAsk()
}

func formatWarnings(p *api.Plan) string {
	var b strings.Builder
	for _, warning := range p.Warnings {
		fmt.Fprintln(&b, "Warning:", warning)
	}
	return b.String()
}

// planGroup is a group of keys in a plan, as users see it.
type planGroup struct {
	api.PlanKeys
	action, reason string
}

// formatPlan returns one line for each group of keys, and in a complete plan also one for each key.
func formatPlan(p *api.Plan, d detail) string {
	groups := []planGroup{
		{p.Create, "create", ""},
		{p.Overwrite, "overwrite", ""},
		{p.Delete, "delete", ""},
		{p.Keep, "keep", keepReason(p)},
		{p.Leased, "skip", "have or had a lease or TTL"},
	}
	groups = slices.DeleteFunc(groups, func(g planGroup) bool { return g.Count == 0 })
	if len(groups) == 0 {
		return "  no keys differ\n"
	}

	var actionWidth, countWidth int
	for _, g := range groups {
		actionWidth = max(actionWidth, len(g.action))
		countWidth = max(countWidth, len(display.CountKeys(g.Count)))
	}
	var b strings.Builder
	for _, g := range groups {
		line := fmt.Sprintf("  %-*s  %*s  %s",
			actionWidth, g.action, countWidth, display.CountKeys(g.Count), g.summary(d))
		fmt.Fprintln(&b, strings.TrimRight(line, " "))
		if d == complete {
			b.WriteString(g.keyLines())
		}
	}
	if p.NotAtomic {
		b.WriteString("This plan is too large for one transaction, so clients may see it partly applied.\n")
	}
	return b.String()
}

// keepReason says why a plan keeps keys, and how to include them.
func keepReason(p *api.Plan) string {
	// Only a key that did not exist before the change is listed with the change's own revision.
	if p.Change != nil && len(p.Keep.Items) == 1 && p.Keep.Items[0].ModRevision == p.Change.LastRevision {
		return "created by this change (--delete deletes it)"
	}
	return "changed again since (--overwrite reverts them)"
}

// shownKeys is how many keys of each group a plan shows, except in a dry run.
const shownKeys = 3

// summary returns the reason for the group's action and, unless they are listed separately, its first keys.
func (g *planGroup) summary(d detail) string {
	if d == complete {
		return g.reason
	}
	names := g.subfolders()
	if len(names) > shownKeys || len(g.Items) < g.Count {
		names = append(names[:min(len(names), shownKeys)], "…")
	}
	if g.reason == "" {
		return strings.Join(names, ", ")
	}
	return g.reason + ": " + strings.Join(names, ", ")
}

// subfolders names the listed keys, but summarizes each subfolder with several keys. The first keys alone would not
// show that a plan also includes the folder of another application.
func (g *planGroup) subfolders() (names []string) {
	if len(g.Items) == 0 {
		return nil
	}
	parent := undo.CommonFolder(g.Items[0].Key, g.Items[len(g.Items)-1].Key)
	for items := g.Items; len(items) > 0; {
		name, _, isFolder := strings.Cut(strings.TrimPrefix(items[0].Key, parent), "/")
		folder := parent + name + "/"
		n := 1
		for isFolder && n < len(items) && strings.HasPrefix(items[n].Key, folder) {
			n++
		}
		switch {
		case n == 1:
			names = append(names, display.OneLine(items[0].Key))
		case n == len(items) && len(g.Items) < g.Count:
			names = append(names, "at least "+display.CountKeys(n)+" under "+display.OneLine(folder))
		default:
			names = append(names, display.CountKeys(n)+" under "+display.OneLine(folder))
		}
		items = items[n:]
	}
	return names
}

// narrowSelectionHint says how to see the keys or values that do not fit in a plan.
const narrowSelectionHint = "to see more, select fewer keys with --prefix or --match"

func (g *planGroup) keyLines() string {
	var b strings.Builder
	for _, e := range g.Items {
		fmt.Fprintf(&b, "      %s\n", display.OneLine(e.Key))
	}
	if more := g.Count - len(g.Items); more > 0 {
		fmt.Fprintf(&b, "      and %s more; %s\n", humanize.Comma(int64(more)), narrowSelectionHint)
	}
	return b.String()
}
