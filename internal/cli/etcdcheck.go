package cli

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	"pontoon/internal/cli/core"
	"pontoon/internal/cli/dryrun"
)

func etcdCheckCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "check SNAPSHOT [-- etcd flags]",
		Short: "check whether Pontoon can replace the etcd member on this machine",
		Long: `Do a dry run of the swap: check whether Pontoon can replace the etcd member on this machine.

SNAPSHOT is a file from etcdctl snapshot save. Put etcd's flags after the --; ETCD_* variables and
--config-file work too. Run the command on each member's machine, as the user that runs etcd.

Leave etcd running on all members: the dry run connects to their peer URLs, and fails if it cannot reach a voter.
It opens no ports, creates no files, and stops reading if the data needs more than half of the free memory.
The exit code is 0 only if the swap can go ahead.`,
		Example: "  pontoon etcd check snapshot.db -- --config-file /etc/etcd/etcd.yml",
		Args: func(c *cobra.Command, args []string) error {
			if dash := c.ArgsLenAtDash(); dash >= 0 {
				args = args[:dash]
			}
			return oneArg(c, args)
		},
		DisableFlagsInUseLine: true,
	}
	x := core.NewCall(c)
	c.RunE = core.RunE(func(*cobra.Command) error { return dryRunSwap(x) })
	return c
}

// dryRunSwap prints the report of a dry run, and returns an error unless the swap can go ahead.
func dryRunSwap(x *core.Call) error {
	ctx := x.Context()
	args := x.Flags().Args()
	done := make(chan *dryrun.Report, 1)
	go func() { done <- dryrun.Run(ctx, args[0], args[1:], os.Environ(), dryrun.MeasureMemory()) }()

	select {
	case <-ctx.Done(): // reading cannot be interrupted, but it leaves nothing to clean up
		return errors.New("the dry run was interrupted")
	case report := <-done:
		if err := x.Output(report, report.String()); err != nil {
			return err
		}
		if report.Verdict != dryrun.GoAhead {
			return errors.New("do not swap this member yet")
		}
		return nil
	}
}
