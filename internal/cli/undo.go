package cli

import (
	"bufio"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/base/logging"
)

// addMomentFlags adds --revision, and a flag for a time. It returns the query options that they set.
func addMomentFlags(c *cobra.Command, timeFlag, purpose string) url.Values {
	q := url.Values{}
	c.Flags().Func(timeFlag, purpose+" this `time`: 5m (ago), 14:02 (today, local time) or 2030-01-02T14:02:00Z",
		func(s string) error {
			t, err := parseTime(s, time.Now())
			q.Set("at", t.UTC().Format(time.RFC3339))
			return err
		})
	c.Flags().Func("revision", purpose+" revision `N`", func(s string) error {
		q.Set("revision", s) // the member checks it
		return nil
	})
	c.MarkFlagsMutuallyExclusive(timeFlag, "revision")
	return q
}

// parseTime parses a past time: a duration before now, a time of day, or a date and time. The default time zone is
// now.Location().
func parseTime(s string, now time.Time) (time.Time, error) {
	if d, err := time.ParseDuration(s); err == nil && d > 0 {
		return now.Add(-d), nil
	}
	full := strings.Replace(s, " ", "T", 1)
	if !strings.Contains(full, "T") {
		full = now.Format(time.DateOnly) + "T" + s
	}
	for _, layout := range []string{"15:04", "15:04:05", "15:04Z07:00", "15:04:05Z07:00"} {
		t, err := time.ParseInLocation(time.DateOnly+"T"+layout, full, now.Location())
		if err != nil {
			continue
		}
		if t.After(now) {
			return t, fmt.Errorf("that is in the future: it is now %s; check the time zone, or add the date",
				now.Format(time.RFC3339))
		}
		return t, nil
	}
	return time.Time{}, errors.New("must be a duration such as 5m, or a time such as 14:02 or 2030-01-02T14:02:00Z")
}

func historyCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "history [PREFIX]",
		SuggestFor: []string{"log", "changes"},
		Short:      "list the latest changes, oldest first, with their revisions and times",
		Example:    "  pontoon history app/\n  pontoon history --deleted --before 14:05",
	}
	limit := command.Flags().IntP("limit", "n", 30, "list the latest `N` changes, at most 1000")
	deleted := command.Flags().Bool("deleted", false, "list only deletions")
	q := addMomentFlags(command, "before", "list changes up to")
	return clusterCommand(command, 0, 1, func(c *call) error {
		q.Set("prefix", c.arg(0))
		q.Set("history", strconv.Itoa(*limit))
		if *deleted {
			q.Set("events", api.EventDelete)
		}
		var h api.History
		if err := c.Do(c.Context(), http.MethodGet, "/v1/kv?"+q.Encode(), nil, &h); err != nil {
			return err
		}

		var text string
		for _, e := range slices.Backward(h.Items) {
			kind := api.EventPut
			if e.Deleted {
				kind = api.EventDelete
			}
			text += fmt.Sprintf("%d  %s  %-6s  %s\n", e.ModRevision, formatTime(e.Time), kind, oneLine(e.Key))
		}
		return c.print(h, text)
	})
}

// formatTime includes the offset, so that a wrong time zone is visible.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return "time unknown"
	}
	return t.Local().Format(time.RFC3339)
}

// planFlags are the flags of the commands that bring keys back.
type planFlags struct {
	prefixes, patterns []string
	yes, dryRun        bool
}

func addPlanFlags(c *cobra.Command) *planFlags {
	p := &planFlags{}
	f := c.Flags()
	add := func(list *[]string) func(string) error {
		return func(s string) error {
			*list = append(*list, s)
			if s == "" { // as in a script with an unset variable
				return errors.New("must not be empty; --match '*' selects all keys")
			}
			return nil
		}
	}
	f.Func("prefix", "select the keys that start with `P` (repeatable)", add(&p.prefixes))
	f.Func("match", "select the keys that match `PATTERN`, where * matches anything, even slashes (repeatable)", add(&p.patterns))
	f.BoolVarP(&p.yes, "yes", "y", false, "do not ask for confirmation")
	f.BoolVar(&p.dryRun, "dry-run", false, "only print the plan")
	c.MarkFlagsMutuallyExclusive("prefix", "match") // users could expect either the union or the intersection
	return p
}

// shownKeys is how many keys of each group a plan shows, except in a dry run.
const shownKeys = 20

// showPlan prints a plan, and the cluster that it is for. The plan is the output of a dry run; otherwise it goes to
// standard error with the question.
func (c *call) showPlan(f *planFlags, p *api.Plan, title string) error {
	s, err := c.Status(c.Context(), 0)
	if err != nil {
		return err
	}

	text := fmt.Sprintf("cluster %s (keys: %d), now at revision %d\n%s:\n", s.ClusterID, s.Keys, p.Base, title)
	group := func(keys api.PlanKeys, action, note string) {
		if !f.dryRun {
			keys.Items = keys.Items[:min(len(keys.Items), shownKeys)]
		}
		for _, e := range keys.Items {
			text += fmt.Sprintf("  %-9s  %s%s\n", action, oneLine(e.Key), note)
		}
		if more := keys.Count - len(keys.Items); more > 0 {
			text += fmt.Sprintf("  %-9s  and %d more\n", action, more)
		}
	}
	group(p.Leased, "skip", " (it has or had a lease)")
	group(p.Keep, "keep", " (changed since; --overwrite reverts it)")
	group(p.Create, "create", "")
	group(p.Overwrite, "overwrite", "")
	group(p.Delete, "delete", "")
	text += fmt.Sprintf("%d to create, %d to overwrite, %d to delete\n", p.Create.Count, p.Overwrite.Count, p.Delete.Count)
	if f.dryRun {
		return c.print(p, text)
	}
	c.PrintErr(text)
	return nil
}

// canAsk reports whether the user can be prompted. A pipe or a file on standard input belongs to the caller (see
// input).
func (c *call) canAsk() bool { return c.InOrStdin() != os.Stdin || logging.Terminal(os.Stdin) }

// confirm returns an error unless the user agrees to the plan.
func (c *call) confirm(f *planFlags) error {
	if f.yes {
		return nil
	}
	if !c.canAsk() {
		return errors.New("nothing was changed: standard input is not a terminal; add --yes to apply this plan")
	}
	c.PrintErr("Apply this plan? [y/N] ")
	answer, err := bufio.NewReader(stdin(c.Command)).ReadString('\n')
	if err != nil || !slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(answer))) {
		return &exitError{1, "not confirmed; nothing was changed"}
	}
	return nil
}

func undoCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "undo KEY | --prefix P | --match PATTERN",
		SuggestFor: []string{"revert", "rollback", "undelete"},
		Short:      "bring back keys as they were at an earlier time or revision",
		Long: `Bring back keys as they were at an earlier time or revision; use pontoon history to find it.

The command prints a plan, asks for confirmation, and applies the plan as one atomic change. By default,
it only recreates deleted keys. Keys with leases are skipped. If a key in the plan changes before the
plan is applied, nothing is applied.`,
		Example: "  pontoon undo --prefix app/ --to 5m\n  pontoon undo app/color --revision 41 --overwrite",
	}
	q := addMomentFlags(command, "to", "go back to")
	f := addPlanFlags(command)
	command.MarkFlagsOneRequired("to", "revision")
	command.Flags().Bool("overwrite", false, "also revert values that have changed since")
	command.Flags().Bool("delete", false, "also delete keys that have been created since")
	command.Flags().Bool("partial", false, "if the plan is too large for one change, apply the part that fits")
	return clusterCommand(command, 0, 1, func(c *call) error {
		hasKey := c.arg(0) != ""
		hasSelection := len(f.prefixes) > 0 || len(f.patterns) > 0
		if hasKey == hasSelection {
			return &exitError{2, "select the keys with one of KEY, --prefix P and --match PATTERN"}
		}
		q["key"] = c.args
		q["prefix"] = f.prefixes
		q["match"] = f.patterns
		for _, name := range []string{"overwrite", "delete", "partial"} {
			q.Set(name, c.Flag(name).Value.String())
		}
		return c.undo(f, q)
	})
}

// undo gets the plan for the query options of /v1/undo, and applies it after confirmation.
func (c *call) undo(f *planFlags, q url.Values) error {
	var p api.Plan
	if err := c.Do(c.Context(), http.MethodGet, "/v1/undo?"+q.Encode(), nil, &p); err != nil {
		return err
	}
	err := c.showPlan(f, &p, fmt.Sprintf("back to revision %d (%s)", p.Revision, formatTime(p.Time)))
	if err != nil || f.dryRun {
		return err
	}
	if p.Changes() == 0 {
		return &exitError{4, "nothing to undo; check the cluster, the keys and the time with pontoon history"}
	}
	if err := c.confirm(f); err != nil {
		return err
	}

	q.Del("at")
	q.Set("revision", fmt.Sprint(p.Revision))
	q.Set("base", fmt.Sprint(p.Base))
	var done api.Imported
	if err := c.Do(c.Context(), http.MethodPost, "/v1/undo?"+q.Encode(), nil, &done); err != nil {
		return err
	}

	c.PrintErrf("to reverse this and all later changes to the selected keys, run pontoon undo with "+
		"--revision %d --overwrite --delete\n", done.Revision-1)
	if p.More {
		c.PrintErrf("more keys remain: run the command again, with --revision %d\n", p.Revision)
	}
	result := map[string]any{"put": done.Put, "deleted": done.Deleted, "revision": done.Revision, "more": p.More}
	return c.report(result, fmt.Sprintf("revision %d: %d written, %d deleted\n", done.Revision, done.Put, done.Deleted))
}
