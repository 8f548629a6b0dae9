package cli

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"pontoon/internal/base/config"
	"pontoon/internal/replication/join"
	"pontoon/internal/replication/storage"
)

func recoverCommand() *cobra.Command {
	var dir string
	var id uint64
	var dryRun bool
	c := &cobra.Command{
		Use:   "recover --data-dir DIR [--id N] [--dry-run]",
		Short: "force a new cluster from one member after losing the majority",
		Long: `Force a new cluster from one member after losing the majority.

The member whose data is in DIR becomes the only member of a new cluster. It must be stopped. It keeps
its entire log or, if that is damaged, the part before the damage. Data that only the other members had
is lost, and they cannot rejoin. The history is discarded, so earlier changes can no longer be undone.

If several members are left, recover the one with the newest log: stop all of them, and run this
command with --dry-run for each. Choose the highest last term, even if its last index is lower.
Only if the terms are equal, choose the highest last index.

Run this command as root or as the user of the server. Then start the member as before. To get the
other members back, start them without their old data and with --replace.`,
		Example:               "  pontoon recover --data-dir /var/lib/pontoon",
		Args:                  cobra.NoArgs,
		DisableFlagsInUseLine: true,
	}
	c.Flags().StringVar(&dir, "data-dir", "", "data `directory` of the member")
	c.Flags().Uint64Var(&id, "id", 0, "`id` of the member, to make sure that it is the right one")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only print where the member's log ends")
	_ = c.MarkFlagRequired("data-dir") // it fails only if there is no such flag
	c.RunE = runE(func(c *cobra.Command) error {
		dir = config.LocateData(dir)
		if err := becomeOwner(dir); err != nil {
			return err
		}
		encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
		log := zap.New(zapcore.NewCore(encoder, zapcore.AddSync(c.ErrOrStderr()), zap.WarnLevel))
		a, err := join.ForceNewCluster(c.Context(), dir, id, dryRun, log)
		backups := (&config.Config{DataDir: dir}).DefaultBackupDir()
		if errors.Is(err, storage.ErrDamaged) {
			return fmt.Errorf("%w; without --backup-dir, the member keeps its backups in %s", err, backups)
		}
		if err != nil {
			return err
		}
		if dryRun {
			_, err = fmt.Fprintf(c.OutOrStdout(), "Member %d: last term %d, last index %d. Nothing was changed.\n",
				a.ID, a.LastTerm, a.Last)
			return err
		}
		_, err = fmt.Fprintf(c.OutOrStdout(), `Member %d is now the only member of the new cluster %016x.
Its commit index was %d and its log ends at %d. Entries in between are now committed,
even if no client received a reply; later writes may be lost.
Start it as before. Start the others without their old data, with --replace, and with this member in --cluster.
pontoon undo cannot reach earlier changes; to get keys from an earlier backup, use pontoon restore DIR --prefix P.
Without --backup-dir, the member keeps its backups in %s.
The old files are in %s; delete them when you are sure that nothing is missing.
`, a.ID, a.Table.ClusterID, a.Committed, a.Last, backups, filepath.Join(dir, "replaced"))
		return err
	})
	return c
}
