package cli

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"pontoon/api"
)

func historyCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "history [PREFIX]",
		SuggestFor: []string{"log", "changes"},
		Short:      "list the latest changes: when, by whom, and which keys",
		Long: `List the latest changes, oldest first. Similar changes that one client makes in quick succession share
a row, which has a range of revisions. The list includes only the keys that you may read. Times are local.

To undo a row, pass its REVISION to pontoon undo --change. Add --dry-run to see its keys.`,
		Example: "  pontoon history app/\n  pontoon history --deleted --before 14:05",
	}
	f := command.Flags()
	limit := f.IntP("limit", "n", 30, "list the latest `N` changes, at most 1000")
	deleted := f.Bool("deleted", false, "list only deletes, except those of keys with leases")
	q := addMomentFlags(command, "before", "list changes up to")
	erase := f.Bool("erase", false, "erase the whole history, for example because it contains a leaked secret")
	yes := addYesFlag(command)
	for _, filter := range []string{"limit", "deleted", "before", "revision"} {
		command.MarkFlagsMutuallyExclusive("erase", filter)
	}
	return clusterCommand(command, 0, 1, func(c *call) error {
		if *erase {
			return c.eraseHistory(*yes)
		}
		if c.arg(0) != "" {
			q.Set("prefix", c.arg(0))
		}
		q.Set("limit", strconv.Itoa(*limit))
		q.Set("restorable", strconv.FormatBool(*deleted))
		list, err := c.actions(q)
		if err != nil {
			return err
		}
		if len(list.Items) == 0 {
			c.PrintErrln("the history has no such changes" + since(list))
		}
		return c.print(list, actionTable(list.Items, time.Now()))
	})
}

func (c *call) actions(q url.Values) (list api.Actions, err error) {
	err = c.Do(c.Context(), http.MethodGet, "/v1/changes?"+q.Encode(), nil, &list)
	return list, err
}

// since returns a clause that says where the history starts, if that is known.
func since(list api.Actions) string {
	if list.Since.IsZero() {
		return ""
	}
	return " since " + localTime(list.Since)
}

func actionTable(actions []api.Action, now time.Time) string {
	if len(actions) == 0 {
		return ""
	}
	byStart := func(a, b api.Action) int { return cmp.Compare(a.FirstRevision, b.FirstRevision) }
	rows := []string{"REVISION\tTIME\tBY\tCHANGE"}
	for _, a := range slices.SortedFunc(slices.Values(actions), byStart) {
		columns := []string{a.Change(), formatTime(a.Time, now), author(&a), describeAction(&a, now)}
		rows = append(rows, strings.Join(columns, "\t"))
	}
	return table(rows)
}

func author(a *api.Action) string {
	if a.Expired {
		return "lease expiry"
	}
	return oneLine(cmp.Or(a.By, "unknown"))
}

// describeAction returns what an action did, such as "deleted 500 keys under app/".
func describeAction(a *api.Action, now time.Time) string {
	switch {
	case a.Key != "" && a.Deleted > 0:
		return "deleted " + oneLine(a.Key)
	case a.Key != "" && a.FirstRevision < a.LastRevision:
		return "wrote " + oneLine(a.Key) + " repeatedly, until " + formatTime(a.LastTime, now)
	case a.Key != "":
		return "wrote " + oneLine(a.Key)
	}

	var effects []string
	if a.Written > 0 {
		effects = append(effects, "wrote "+countKeys(a.Written))
	}
	if a.Deleted > 0 {
		effects = append(effects, "deleted "+countKeys(a.Deleted))
	}
	text := strings.Join(effects, " and ")
	switch {
	case a.Prefix == "":
		return text
	case strings.HasSuffix(a.Prefix, "/"):
		return text + " under " + oneLine(a.Prefix)
	}
	return text + " starting with " + oneLine(a.Prefix)
}

// countKeys returns "1 key", or "1,200 keys".
func countKeys[N int | int64](n N) string {
	if n == 1 {
		return "1 key"
	}
	return humanize.Comma(int64(n)) + " keys"
}

func (c *call) eraseHistory(yes bool) error {
	if len(c.args) > 0 {
		return &exitError{2, "--erase cannot be limited to a prefix; it erases the history of all keys"}
	}
	cluster, err := c.describeCluster()
	if err != nil {
		return err
	}
	c.PrintErrln(cluster)
	c.PrintErrln("This will erase the history of all keys. Afterward, earlier changes can be undone only from a backup.")
	if err := c.confirm(yes); err != nil {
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
