package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"pontoon/internal/base/durable"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/shell"
	"pontoon/internal/cli/core"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/join"
)

func etcdExportCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "export --data-dir DIR [--id N] (FILE | --dry-run)",
		Short: "export a stopped member's data, to go back to etcd",
		Long: `Export a stopped member's data to a new FILE for etcdutl snapshot restore. Nothing in DIR is changed.

Even the leader's log may be missing acknowledged writes. So stop all members, run this command with
--dry-run on a majority of the voters, and export from the member with the newest log: the one with the
highest last term or, if the terms are equal, the highest last index.

See docs/reference/back-to-etcd.md for the full procedure.`,
		Example: "  pontoon etcd export --data-dir /var/lib/etcd --dry-run\n" +
			"  pontoon etcd export --data-dir /var/lib/etcd pontoon.db",
		DisableFlagsInUseLine: true,
	}
	f := addStoppedFlags(c)
	c.Args = func(c *cobra.Command, args []string) error {
		if f.dryRun && len(args) == 0 {
			return nil
		}
		return oneArg(c, args)
	}
	c.RunE = core.RunE(func(c *cobra.Command) error {
		if f.dryRun {
			return f.explain(printLogEnd(c, f.dir, f.id))
		}
		return f.explain(exportForEtcd(c, f.dir, f.id, c.Flags().Arg(0)))
	})
	return c
}

// exportForEtcd writes the data of a stopped member to a new file in etcd's snapshot format. It applies the entire log,
// because the member may have stopped before learning that an entry was committed.
func exportForEtcd(c *cobra.Command, dir string, id uint64, name string) error {
	if name == "" || name == "-" {
		return errors.New("cannot export to standard output; specify a file name")
	}
	if err := checkAbsent(name); err != nil { // fail before the export, which can take minutes
		return err
	}
	m, err := join.ReadStopped(c.Context(), dir, id, warningLog(c))
	if err != nil {
		return err
	}
	if err := applyLog(c, m); err != nil {
		return err
	}

	authRequired := m.State.NeedsToken() || slices.ContainsFunc(m.Members.Members, requiresCredentials)
	file, err := etcdsnap.New(m.State, authRequired, c.Context().Err)
	if err != nil {
		return err
	}
	if err := writeNewFile(name, file.Write); err != nil {
		return fmt.Errorf("could not write %s: %w", name, err)
	}

	mustRelist := m.LostData || file.LacksLastChanges()
	_, err = fmt.Fprintf(c.OutOrStdout(), "%s\nWrote %s at revision %d to %s. The data directory was not changed.\n%s",
		describeLog(c, m), english.Plural(m.State.Len(), "key", ""), m.State.Revision(), name,
		etcdRestoreAdvice(name, mustRelist))
	for _, warning := range etcdAuthWarnings(m.State, authRequired) {
		c.PrintErrln("warning:", warning)
	}
	return err
}

// requiresCredentials reports whether a member ran with Pontoon's flags and TLS, and so accepted no anonymous client even
// if there were no tokens. The table does not record --insecure, so it errs on the safe side for such a member.
func requiresCredentials(m membership.Member) bool {
	return m.Name == membership.GeneratedName(m.ID) && strings.HasPrefix(m.ClientURL, "https://")
}

// applyLog applies the log to m.State. It fails if the checksums in the log show that the result is wrong.
func applyLog(c *cobra.Command, m *join.StoppedMember) error {
	status, err := fsm.Replay(m.Loaded)
	switch {
	case err != nil:
		return err
	case m.State.AwaitsRestore():
		return errors.New("this member's cluster was waiting for a restore, so it has at most a part of a backup; " +
			"start the members and run pontoon restore first")
	case status == consistency.Diverged:
		return errors.New("this member's data differs from the majority's; " +
			"export from whichever other member has the newest log")
	case status == consistency.Suspect:
		c.PrintErrln("warning: this member's data may be wrong: it differs from another member's, " +
			"and no majority has confirmed either version")
	}
	return nil
}

// etcdRestoreAdvice says how to restore the snapshot. mustRelist means that watches cannot safely resume in etcd.
//
// etcdutl derives the cluster's IDs from the peer URLs and the cluster token. With a token that was used before, a
// former member that still runs etcd could win the restored cluster's election with its outdated log. So each export
// gets a new token.
func etcdRestoreAdvice(name string, mustRelist bool) string {
	const bump = "--bump-revision 1000000000 --mark-compacted"
	text := fmt.Sprintf(`Stop all members, including those that still run etcd, and copy this file to each of them.
Run this command on each member, with its own name and URL, and a new directory as DIR. Then replace the directory
"member" in its data directory with DIR/member. Use this cluster token on all members; it keeps former members out:

  etcdutl snapshot restore %s --data-dir DIR --name NAME \
    --initial-advertise-peer-urls URL --initial-cluster NAME=URL,... \
    --initial-cluster-token restored-%016x`, shell.Quote(name), rand.Uint64())
	if mustRelist {
		return text + " \\\n    " + bump + "\n\nWithout the last two flags, clients could silently miss changes.\n"
	}
	return text + "\n\nIf you could not compare logs on a majority of the voters, add " + bump + ".\n"
}

// etcdAuthWarnings says how access to an etcd cluster restored from a snapshot of s differs from access to Pontoon.
func etcdAuthWarnings(s *kv.State, authRequired bool) []string {
	var omitted, noPassword []string
	for _, t := range s.Tokens() {
		if !etcdsnap.Includes(&t) {
			omitted = append(omitted, t.Name)
		} else if t.Bcrypt == "" || t.PasswordNeverChecked(kv.Logins{NeedsToken: s.NeedsToken()}) {
			noPassword = append(noPassword, t.Name)
		}
	}

	warnings := []string{"only users and roles are exported, not tokens"}
	if len(omitted) > 0 {
		warnings[0] += "; these will not work in etcd: " + strings.Join(omitted, ", ")
	}
	if !authRequired {
		return append(warnings, "etcd will start with authentication disabled, as this cluster did not require it")
	}
	if len(noPassword) > 0 {
		warnings = append(warnings, "these users have no password, so they need a client certificate in etcd: "+
			strings.Join(noPassword, ", "))
	}
	if !etcdsnap.HasRoot(s) {
		warnings = append(warnings, "nobody will be able to administer the restored etcd: "+
			"it will require authentication, but has no user root with the role root; "+
			"start Pontoon, add that user with etcdctl, and export again")
	}
	return warnings
}

// checkAbsent returns an error unless name is known not to exist.
func checkAbsent(name string) error {
	_, err := os.Lstat(name)
	if err == nil {
		return fmt.Errorf("%s already exists; choose another name", name)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// writeNewFile creates a file that only this user can read. The file gets its final name only once it is complete and
// on disk. writeNewFile fails if that name already exists.
func writeNewFile(name string, write func(io.Writer) error) error {
	f, err := durable.CreateTemp(name)
	if err != nil {
		return err
	}
	buffered := bufio.NewWriterSize(f, 256<<10)
	err = write(buffered)
	if err == nil {
		err = buffered.Flush()
	}
	if err != nil {
		return errors.Join(err, durable.Discard(f))
	}
	return durable.Commit(f, name, durable.Options{Exclusive: true})
}
