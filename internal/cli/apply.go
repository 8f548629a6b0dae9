package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/frontend/backup"
)

func applyCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "apply SOURCE --prefix P",
		SuggestFor: []string{"deploy", "sync"},
		Short:      "make the keys under a prefix match a directory or an export, in one change",
		Long: `Make the keys under P match SOURCE, at one revision or not at all. The command writes only the keys that
differ, up to about 4 MiB, and never changes a key that has a lease. It prints the names of the keys, never their
values, and asks before it changes anything. To review the values, use pontoon diff.

` + sourceHelp,
		Example: "  pontoon apply config --prefix prod/ --delete\n" +
			"  pontoon apply config --prefix prod/ --delete --if-revision 812 --yes\n" +
			"  consul kv export app/ | pontoon apply - --prefix app/ --yes",
	}
	f := addMatchFlags(command)
	command.Flags().Int64Var(&f.options.IfRevision, "if-revision", 0,
		"only if no key under P without a lease has changed since this `revision`, which pontoon diff prints")
	yes := addYesFlag(command)
	return clusterCommand(command, 1, 1, func(c *call) error {
		if c.Flag("if-revision").Changed && f.options.IfRevision < 1 {
			return &exitError{2, "--if-revision must be at least 1; pontoon diff prints the revision"}
		}
		if *yes {
			return c.withMatch(f, (*match).apply)
		}
		return c.withMatch(f, (*match).confirmAndApply)
	})
}

func (m *match) apply() error {
	done, err := m.send(m.options, io.Discard)
	if err != nil {
		return err
	}
	return m.report(done, listChanges(done.Changes)+m.describeApplied(done))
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
		return m.report(plan, m.describeApplied(plan))
	}
	cluster, err := m.describeCluster()
	if err != nil {
		return err
	}
	m.PrintErr(cluster + "\n" + listChanges(plan.Changes))
	if err := m.confirm(false); err != nil {
		return err
	}

	if _, err := saved.Seek(0, io.SeekStart); err != nil {
		return err
	}
	m.options.IfRevision = cmp.Or(m.options.IfRevision, plan.Revision)
	done, err := m.Apply(m.Context(), m.prefix, saved, &m.options)
	if err != nil {
		return err
	}
	return m.report(done, m.describeApplied(done))
}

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
		fmt.Fprintf(&b, "  %-9s  %s\n", action, printableKey(change.Key()))
	}
	return b.String()
}

func printableKey(key string) string { return escapeUnprintable(oneLine(key)) }

func (m *match) describeApplied(done api.Applied) string {
	if len(done.Changes) == 0 {
		return fmt.Sprintf("The keys already match at revision %d.\n", done.Revision)
	}
	return fmt.Sprintf("Changed %s at revision %d. To reverse this, run: %s\n",
		countKeys(len(done.Changes)), done.Revision, m.commandLine("undo", "--change", fmt.Sprint(done.Revision)))
}
