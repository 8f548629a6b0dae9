package cli

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/data/undo"
	"pontoon/internal/frontend/backup"
)

func applyCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "apply SOURCE --prefix P",
		SuggestFor: []string{"deploy", "sync"},
		Short:      "make the keys under a prefix match a directory or an export, in one change",
		Long: `Make the keys under P match SOURCE, at one revision or not at all. The command writes only the keys that
differ, up to about 4 MiB, and refuses a key that has a lease or TTL. It prints the names of the keys, never their
values, and asks before it changes anything. To review the values, use pontoon diff.

` + sourceHelp,
		Example: "  pontoon apply config --prefix prod/ --delete\n" +
			"  pontoon apply config --prefix prod/ --delete --if-revision \"$GUARD\" --yes\n" +
			"  consul kv export app/ | pontoon apply - --prefix app/ --yes",
	}
	f := addMatchFlags(command)
	ifRevision := command.Flags().String("if-revision", "", "make exactly the changes that pontoon diff has shown, "+
		"given the `GUARD` that it prints last; with a plain revision, only check that no key has changed since")
	yes := core.AddYesFlag(command)
	return core.ClusterCommand(command, 1, 1, func(c *core.Call) error {
		if c.Flag("if-revision").Changed {
			if err := setCondition(&f.options, *ifRevision); err != nil {
				return err
			}
		}
		if *yes {
			return withMatch(c, f, (*match).apply)
		}
		return withMatch(c, f, (*match).confirmAndApply)
	})
}

// setCondition sets the option that corresponds to the value of --if-revision.
func setCondition(o *client.ApplyOptions, value string) error {
	value = strings.TrimSpace(value) // it may come from a file with CRLF
	if _, isGuard := undo.ParseGuard(value); isGuard {
		o.Guard = value
		return nil
	}
	revision, err := strconv.ParseInt(value, 10, 64)
	if err != nil || revision < 1 {
		return core.Exit(2, fmt.Sprintf("--if-revision must be at least 1, or the last word of pontoon diff, not %q",
			value))
	}
	o.IfRevision = revision
	return nil
}

func (m *match) apply() error {
	done, err := m.send(m.options, io.Discard)
	if err != nil {
		return err
	}
	return m.call.Report(done, listChanges(done.Changes)+m.describeApplied(done))
}

// confirmAndApply applies exactly the plan that the user has seen. It keeps a copy of the source for that, because
// files can change while the user reads the plan, and a pipe can be read only once.
func (m *match) confirmAndApply() error {
	saved, err := backup.Stage(os.TempDir())
	if err != nil {
		return err
	}
	defer saved.Close()

	preview := m.options
	preview.DryRun = true
	preview.KeysOnly = true
	plan, err := m.send(preview, saved)
	if err != nil {
		return err
	}
	if len(plan.Changes) == 0 {
		return m.call.Report(plan, m.describeApplied(plan))
	}
	cluster, err := m.call.DescribeCluster()
	if err != nil {
		return err
	}
	m.call.PrintErr(cluster + "\n" + listChanges(plan.Changes))
	if i := slices.IndexFunc(plan.Changes, hasLease); i >= 0 { // the member would refuse the plan after the question
		refusal := undo.LeasedKeyError(plan.Changes[i].Key())
		code := 2
		if m.options.Guard != "" {
			code = 4
		}
		return core.Exit(code, refusal.Detail+"\n"+refusal.Hint)
	}
	if err := m.call.Confirm(); err != nil {
		return err
	}

	if _, err := saved.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if m.options.IfRevision == 0 { // a plain revision already allows no other changes
		m.options.Guard = plan.Guard
	}
	done, err := m.call.Apply(m.call.Context(), m.prefix, saved, &m.options)
	if err != nil {
		return err
	}
	return m.call.Report(done, m.describeApplied(done))
}

func hasLease(change api.KeyChange) bool { return change.Before != nil && change.Before.Lease != 0 }

const leaseMark = "\t(has a lease or TTL)"

// listChanges returns one line for each key.
func listChanges(changes []api.KeyChange) string {
	var b strings.Builder
	for _, change := range changes {
		action := "overwrite"
		if change.Before == nil {
			action = "create"
		} else if change.After == nil {
			action = "delete"
		}
		name := display.Key(change.Key())
		if hasLease(change) {
			name += leaseMark
		}
		fmt.Fprintf(&b, "  %-9s  %s\n", action, name)
	}
	return b.String()
}

func (m *match) describeApplied(done api.Applied) string {
	if len(done.Changes) == 0 {
		return fmt.Sprintf("The keys already match at revision %d.\n", done.Revision)
	}
	rollback := m.call.CommandLine("undo", "--change", fmt.Sprint(done.Revision), "--prefix", m.prefix, "--whole")
	return fmt.Sprintf("Changed %s at revision %d. To reverse this, run: %s\n",
		display.CountKeys(len(done.Changes)), done.Revision, rollback)
}
