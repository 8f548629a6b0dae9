//go:build unix

package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"pontoon/internal/cli/core"
	"pontoon/internal/cli/demo"
	"pontoon/internal/cli/job"
)

func demoCommand() *cobra.Command {
	var dir string
	o := demo.Options{KillWithParent: job.KillWithParent}
	c := &cobra.Command{
		Use:   "demo",
		Short: "try Pontoon: run three members on this machine, and stop them in the web console",
		Long: `Run a cluster of three members on this machine, until you press Ctrl-C. It has sample data,
a mistake to undo, and a counter that increases twice a second. In the web console, stop the leader:
the other members elect a new one, and no write is lost.`,
		Example: "  pontoon demo\n  pontoon demo --keep demo-data --no-browser",
		Args:    cobra.NoArgs,

		DisableFlagsInUseLine: true,
	}
	c.Flags().SortFlags = false
	c.Flags().StringVar(&o.Keep, "keep", "", "`directory` for the data, which is kept for the next time "+
		"(default a temporary one, which is deleted at the end)")
	c.Flags().BoolVar(&o.NoBrowser, "no-browser", false, "do not open the web console in a browser")
	c.Flags().StringVar(&dir, "supervise", "", "used by the command itself")
	_ = c.Flags().MarkHidden("supervise") // it fails only if there is no such flag
	c.RunE = core.RunE(func(c *cobra.Command) error {
		if dir != "" {
			return demo.Supervise(c.Context(), o, dir, c.OutOrStdout())
		}
		err := demo.Run(c.Context(), o)
		if errors.Is(err, demo.ErrReported) {
			return errors.New("")
		}
		return err
	})
	return c
}
