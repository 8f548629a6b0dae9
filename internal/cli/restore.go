package cli

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/frontend/backup"
)

func restoreCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "restore FILE|DIR",
		SuggestFor: []string{"import", "load"},
		Short:      "restore the keys in a backup; other keys are not changed",
		Long: `Restore the keys in a backup, with their remaining TTLs. Other keys are not changed.

The backup is verified before anything is written. If FILE is -, it is read from standard input.
From DIR, the newest scheduled backup with keys is used. If a restore is interrupted, run the same command again.`,
		Example: "  pontoon restore nightly.ndjson\n  gunzip < nightly.ndjson.gz | pontoon restore -",
	}
	from := addSourceFlags(command)
	return clusterCommand(command, 1, 1, func(c *call) error {
		s, err := from.open(c.Command, c.args[0])
		if err != nil {
			return explain(err, context.Cause(c.Context()))
		}
		defer s.Close()
		if s.End.Items == 0 {
			return fmt.Errorf("%s: %w; give its directory to use the newest backup that has keys", s.Name, backup.ErrEmpty)
		}
		in, err := s.Reader()
		if err != nil {
			return err
		}
		shown := progressOf(c.Command)
		done, err := c.Restore(c.Context(), io.TeeReader(in, shown))
		shown.clear()
		if err != nil {
			return unfinished(err, context.Cause(c.Context()))
		}
		return c.report(done, func() string {
			expired := ""
			if done.Skipped > 0 {
				expired = fmt.Sprintf(", %d had expired", done.Skipped)
			}
			return fmt.Sprintf("%d keys restored%s; the store is at revision %d\n", done.Put, expired, done.Revision)
		})
	})
}

// unfinished returns the error for a restore that failed, or that was stopped by a signal.
func unfinished(err, stopped error) error {
	e, _ := errors.AsType[*client.Error](err)
	begun := e != nil && e.Outcome == api.OutcomeUnknown
	if begun {
		e.Outcome = api.OutcomeApplied // so that explain does not warn about an unknown outcome: a restore can be repeated
	}
	err = explain(err, stopped)
	if failed, _ := errors.AsType[*exitError](err); begun && (stopped != nil || e.Status == 0) {
		failed.text += "\nrun the same command again to complete the restore"
	}
	return err
}
