package cli

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/logging"
	"pontoon/internal/frontend/backup"
	"pontoon/internal/frontend/httpapi"
)

// progress is a writer that shows how many bytes have passed through it.
type progress struct {
	out     io.Writer // if nil, nothing is shown
	bytes   int64
	printed time.Time // when it was last shown
}

// progressOf returns a progress that is shown only if standard error is a terminal.
func progressOf(c *cobra.Command) *progress {
	if f, is := c.ErrOrStderr().(*os.File); is && logging.Terminal(f) {
		return &progress{out: f, printed: time.Now()}
	}
	return &progress{}
}

func (p *progress) Write(b []byte) (int, error) {
	p.bytes += int64(len(b))
	if p.out != nil && time.Since(p.printed) > 200*time.Millisecond {
		p.printed = time.Now()
		fmt.Fprintf(p.out, "\r%d MB ", p.bytes/1e6)
	}
	return len(b), nil
}

// clear removes the progress from the terminal.
func (p *progress) clear() {
	if p.out != nil {
		fmt.Fprint(p.out, "\r\033[K")
	}
}

func backupCommand() *cobra.Command {
	var o client.ReadOptions
	command := &cobra.Command{
		Use:        "backup FILE",
		SuggestFor: []string{"dump", "export", "save", "snapshot"},
		Short:      "back up all keys at one revision, without blocking writes",
		Long: `Back up all keys at one revision, without blocking writes. If FILE is -, write to standard output.

FILE is replaced when the backup is complete, on disk and verified. It has one line of JSON per key,
and a last line that confirms that nothing is missing. If the cluster has lost its majority, use --stale.`,
		Example: "  pontoon backup nightly.ndjson\n  pontoon backup - | gzip > nightly.ndjson.gz",
	}
	command.Flags().BoolVar(&o.Stale, "stale", false,
		"back up from the first member that responds, even without a majority; the latest writes may be missing")
	return clusterCommand(command, 1, 1, func(c *call) error {
		var me api.Token
		if err := c.Do(c.Context(), http.MethodGet, "/v1/whoami", nil, &me); err != nil {
			return err
		} else if !me.Tokens || !me.Cluster || !slices.Contains(me.Grants, api.Grant{Access: api.AccessWrite}) {
			c.PrintErrf("warning: the backup omits the tokens that %s may not manage; to include all, %s\n", me.Name, asAdmin)
		}
		name, shown := c.args[0], progressOf(c.Command)
		if isStream(name) {
			out, err := output(c.Command, name)
			if err == nil {
				_, err = c.Backup(c.Context(), io.MultiWriter(out, shown), &o)
				shown.clear()
			}
			return err
		}
		f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".part-") // only this user can read it
		if err != nil {
			return err
		}
		end, err := backup.Save(c.Context(), f, f, name, func(ctx context.Context, w io.Writer) error {
			_, err := c.Backup(ctx, io.MultiWriter(w, shown), &o)
			shown.clear()
			return err
		})
		if err != nil {
			return err
		}
		return c.report(end, func() string {
			return fmt.Sprintf("%d keys at revision %d\n", end.Items, end.Revision)
		})
	})
}

// isStream reports whether name is standard output, a pipe or a device. These cannot be replaced or read twice.
func isStream(name string) bool {
	info, err := os.Stat(name)
	return isStdout(name) || err == nil && !info.Mode().IsRegular()
}

// isStdout reports whether name is standard output, which has several names (- and /dev/stdout) and may be a file.
func isStdout(name string) bool {
	info, err := os.Stat(name)
	out, none := os.Stdout.Stat()
	return name == "-" || err == nil && none == nil && os.SameFile(info, out)
}

// output opens a stream for writing. It stays open until the process ends.
func output(c *cobra.Command, name string) (io.Writer, error) {
	if isStdout(name) {
		return c.OutOrStdout(), nil
	}
	return os.OpenFile(name, os.O_WRONLY, 0)
}

// input opens a file or a stream for reading; - is standard input. Commands must not read standard input otherwise,
// because it belongs to their caller: in a shell loop, it may contain the remaining file names.
func input(c *cobra.Command, name string) (io.ReadCloser, error) {
	if name == "-" {
		return stdin(c), nil
	}
	return os.Open(name)
}

func verifyCommand() *cobra.Command {
	c := &cobra.Command{
		Use:                   "verify FILE",
		Short:                 "check that a backup is complete and can be restored (needs no cluster)",
		Example:               "  pontoon verify nightly.ndjson\n  gunzip < nightly.ndjson.gz | pontoon verify -",
		Args:                  oneArg,
		DisableFlagsInUseLine: true,
	}
	x := newCall(c)
	c.RunE = runE(func(c *cobra.Command) error {
		name := c.Flags().Arg(0)
		in, err := input(c, name)
		if err != nil {
			return err
		}
		defer in.Close()
		end, err := httpapi.VerifyBackup(in)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		return x.print(end, func() string {
			return fmt.Sprintf("complete: %d keys at revision %d\n", end.Items, end.Revision)
		})
	})
	return c
}
