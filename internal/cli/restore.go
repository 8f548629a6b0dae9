package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/frontend/httpapi"
)

func restoreCommand() *cobra.Command {
	command := &cobra.Command{
		Use:        "restore FILE",
		SuggestFor: []string{"import", "load"},
		Short:      "restore the keys in a backup; other keys are not changed",
		Long: `Restore the keys in a backup, with their remaining TTLs. Other keys are not changed.

A file is verified before anything is written. If FILE is -, the backup is read from standard input
and restored as it arrives. If a restore is interrupted, run the same command again.`,
		Example: "  pontoon restore nightly.ndjson\n  gunzip < nightly.ndjson.gz | pontoon restore -",
	}
	tokens := command.Flags().Bool("tokens", false,
		"restore missing tokens, even revoked ones (default: only if the cluster has never had a token)")
	return clusterCommand(command, 1, 1, func(c *call) error {
		if !c.Flag("tokens").Changed {
			tokens = nil
		}
		in, err := input(c.Command, c.args[0])
		if err != nil {
			return err
		}
		defer in.Close()
		if f, is := in.(*os.File); is && !isStream(c.args[0]) {
			if _, err := httpapi.VerifyBackup(f); err != nil {
				return fmt.Errorf("%s: %w", c.args[0], err)
			}
			if _, err := f.Seek(0, io.SeekStart); err != nil {
				return err
			}
		}
		shown := progressOf(c.Command)
		done, err := c.Restore(c.Context(), io.TeeReader(in, shown), &client.RestoreOptions{Tokens: tokens})
		shown.clear()
		if err != nil {
			return unfinished(err, context.Cause(c.Context()))
		}
		if err := c.reportTokens(done.Tokens); err != nil && tokens != nil {
			return err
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
