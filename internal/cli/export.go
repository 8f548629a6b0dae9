package cli

import (
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/spf13/cobra"

	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/cli/keyfiles"
)

func exportCommand() *cobra.Command {
	command := &cobra.Command{
		Use:   "export --prefix P [DIR]",
		Short: "write the keys under a prefix as files, or print them as an export",
		Long: `Write the keys under P as private files into DIR, which must be new or empty. Without DIR, print an export,
with one line of JSON per key. pontoon apply and diff read both.

All keys are from one revision; those with a lease are left out. Empty keys that end in a slash become directories.
If a key cannot be a file, such as a key with .. or .git in its path, or both a and a/b, nothing is written.
The command needs only the right to read P.`,
		Example: "  pontoon export --prefix staging/ config\n" +
			"  pontoon export --prefix team/ > team.tmp && mv team.tmp team.ndjson",
	}
	prefixes := command.Flags().StringArray("prefix", nil,
		"export the keys that start with `P`, which must end in a slash")
	read := addReadFlags(command)
	return core.ClusterCommand(command, 0, 1, func(c *core.Call) error {
		prefix, err := onlyFolder(*prefixes)
		if err != nil {
			return err
		}
		q := read.query()
		q.Set("prefix", prefix)

		r, w := io.Pipe()
		defer r.Close()
		go func() { w.CloseWithError(c.Do(c.Context(), http.MethodGet, "/v1/kv?"+q.Encode(), nil, w)) }()
		err = export(c, keyfiles.FromExport(r), prefix)
		if errors.Is(err, keyfiles.ErrNoKeys) {
			return core.Exit(4, err.Error()+"; pontoon ls lists the existing keys")
		}
		return err
	})
}

func export(c *core.Call, keys keyfiles.Source, prefix string) error {
	if len(c.Arguments) == 0 || c.Arguments[0] == "-" {
		return keys.WriteExport(c.OutOrStdout(), prefix)
	}
	end, err := keys.WriteDirectory(c.Context(), c.Arguments[0], prefix)
	if err != nil {
		return err
	}
	return c.Report(end, fmt.Sprintf("Exported %s at revision %d.\n", display.CountKeys(end.Items), end.Revision))
}
