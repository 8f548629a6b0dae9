package undocmd

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/base/shell"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
)

// HistoryCommand returns pontoon history.
func HistoryCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "history [PREFIX]",
		SuggestFor: []string{"log", "changes"},
		Short:      "list the latest changes: who changed which keys, and how to undo it",
		Long: `List the latest changes, oldest first. Similar changes that one client makes in quick succession share
a row, which has a range of revisions. So do the changes of one undo or restore. The list includes only
the keys that you may read. Times are local.

Each row ends with the command that undoes it. That command shows the keys and their values, and asks
before it changes anything. Keys with a lease or TTL, such as locks, are listed only with --leased.`,
		Example: "  pontoon history app/\n  pontoon history --deleted --before 14:05",
	}
	f := command.Flags()
	limit := f.IntP("limit", "n", 30, "list the latest `N` changes, at most 1000")
	deleted := f.Bool("deleted", false, "list only deletes")
	leased := f.Bool("leased", false, "also list the changes of keys with a lease or TTL, which cannot be undone")
	q := core.AddMomentFlags(command, "before", "list changes up to")
	erase := f.Bool("erase", false, "erase the whole history, for example because it contains a leaked secret")
	yes := core.AddYesFlag(command)
	for _, filter := range []string{"limit", "deleted", "leased", "before", "revision"} {
		command.MarkFlagsMutuallyExclusive("erase", filter)
	}
	return core.ClusterCommand(command, 0, 1, func(c *core.Call) error {
		if *erase {
			return eraseHistory(c, *yes)
		}
		if c.Arg(0) != "" {
			q.Set("prefix", c.Arg(0))
		}
		q.Set("limit", strconv.Itoa(*limit))
		q.Set("leased", strconv.FormatBool(*leased))
		if *deleted {
			q.Set("events", api.EventDelete)
		}
		list, err := actions(c, q)
		if err != nil {
			return err
		}
		if len(list.Items) == 0 {
			c.PrintErrln("the history has no such changes" + since(list))
			if !*leased {
				c.PrintErrln("to include keys with a lease or TTL, add --leased")
			}
		}
		if err := c.OutputTable(list, actionTable(c, list.Items, time.Now())); err != nil {
			return err
		}
		if revision, isFull := nextRevision(list, *limit); isFull {
			c.PrintErrf("the list has reached its limit; for earlier changes, repeat the command with --revision %d%s\n",
				revision, insteadOfBefore(c))
		}
		return nil
	})
}

// nextRevision reports whether a list has reached its limit and, if so, returns the revision at which the next page
// starts. Rows overlap, so a list is complete only back to the earliest end of a row, not to the earliest start.
func nextRevision(list api.Actions, limit int) (revision int64, isFull bool) {
	if len(list.Items) < limit {
		return 0, false
	}
	return list.Items[len(list.Items)-1].LastRevision - 1, true
}

// insteadOfBefore returns the end of a hint that suggests --revision, which cannot be combined with --before.
func insteadOfBefore(c *core.Call) string {
	if c.Flag("before").Changed {
		return " instead of --before"
	}
	return ""
}

func actions(c *core.Call, q url.Values) (list api.Actions, err error) {
	err = c.Do(c.Context(), http.MethodGet, "/v1/changes?"+q.Encode(), nil, &list)
	return list, err
}

// since returns a clause that says where the history starts, if that is known.
func since(list api.Actions) string {
	if list.Since.IsZero() {
		return ""
	}
	return " since " + display.LocalTime(list.Since)
}

// actionTable returns one line for each action, oldest first.
func actionTable(c *core.Call, actions []api.Action, now time.Time) string {
	if len(actions) == 0 {
		return ""
	}
	byStart := func(a, b api.Action) int { return cmp.Compare(a.FirstRevision, b.FirstRevision) }
	rows := []string{"REVISION\tTIME\tBY\tCHANGE\tTO UNDO"}
	for _, a := range slices.SortedFunc(slices.Values(actions), byStart) {
		columns := []string{a.Change(), formatPeriod(&a, now), author(&a), describeAction(&a), undoCommandLine(c, &a)}
		rows = append(rows, strings.Join(columns, "\t"))
	}
	return display.Table(rows)
}

// formatPeriod returns when an action began and, if that is later, when it ended.
func formatPeriod(a *api.Action, now time.Time) string {
	start := display.Time(a.Time, now)
	if !a.LastTime.After(a.Time) {
		return start
	}
	day, _, _ := strings.Cut(start, " ")
	return start + " to " + strings.TrimPrefix(display.Time(a.LastTime, now), day+" ")
}

// undoCommandLine returns the command that undoes an action, or says in parentheses why there is none.
func undoCommandLine(c *core.Call, a *api.Action) string {
	if a.Undo == "" {
		return "(not possible with a lease)"
	}
	q, err := url.ParseQuery(a.Undo)
	if err != nil || strings.Contains(a.Undo, "%00") { // a shell would cut the argument there, and select other keys
		return "(use the console)"
	}
	return commandForQuery(c, q)
}

// commandForQuery returns the undo command with the change or revision, and the keys, of a query for /v1/undo.
func commandForQuery(c *core.Call, q url.Values) string {
	args := []string{"undo", "--change", q.Get("change")}
	if q.Has("revision") {
		args = []string{"undo", "--revision", q.Get("revision")}
	}
	if q.Get("events") == api.EventDelete {
		args = append(args, "--only-deletes")
	}
	for _, option := range []string{"prefix", "match"} {
		for _, value := range q[option] {
			args = append(args, "--"+option, value)
		}
	}
	if key := q.Get("key"); strings.HasPrefix(key, "-") {
		return c.CommandLine(args...) + " -- " + shell.Quote(key)
	}
	return c.CommandLine(append(args, q["key"]...)...)
}

func author(a *api.Action) string {
	if a.Expired {
		return "lease expiry"
	}
	return shell.QuoteASCII(cmp.Or(a.By, "unknown"))
}

// describeAction returns what an action did, such as "deleted 500 keys under app/".
func describeAction(a *api.Action) string {
	switch {
	case a.Key != "" && a.Deleted > 0:
		return "deleted " + display.OneLine(a.Key)
	case a.Key != "" && a.FirstRevision < a.LastRevision:
		return "wrote " + display.OneLine(a.Key) + " repeatedly"
	case a.Key != "":
		return "wrote " + display.OneLine(a.Key)
	}

	var effects []string
	if a.Written > 0 {
		effects = append(effects, "wrote "+display.CountKeys(a.Written))
	}
	if a.Deleted > 0 {
		effects = append(effects, "deleted "+display.CountKeys(a.Deleted))
	}
	text := strings.Join(effects, " and ")
	switch {
	case a.Prefix == "":
		return text
	case strings.HasSuffix(a.Prefix, "/"):
		return text + " under " + display.OneLine(a.Prefix)
	}
	return text + " starting with " + display.OneLine(a.Prefix)
}

func eraseHistory(c *core.Call, yes bool) error {
	if len(c.Arguments) > 0 {
		return core.Exit(2, "--erase cannot be limited to a prefix; it erases the history of all keys")
	}
	cluster, err := c.DescribeCluster()
	if err != nil {
		return err
	}
	c.PrintErrln(cluster)
	c.PrintErrln("This will erase the history of all keys. Afterward, earlier changes can be undone only from a backup.")
	if err := c.ConfirmUnless(yes); err != nil {
		return err
	}
	if err := c.Do(c.Context(), http.MethodDelete, "/v1/changes?all=true", nil, nil); err != nil {
		return err
	}
	c.PrintErr(`The history is erased. If it contained a leaked secret, revoke that secret. Copies remain:
  - in the backups of every member and off-site; delete these files (see pontoon backup list)
  - in the members' logs and snapshots, until later writes replace them; to remove these copies now,
    restore a new backup into a new cluster, and wipe the old data directories
`)
	return nil
}
