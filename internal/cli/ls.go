package cli

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
)

func lsCommand() *cobra.Command {
	var long, values, folders bool
	c := &cobra.Command{
		Use:        "ls [PREFIX]",
		SuggestFor: []string{"list", "keys"},
		Short:      "list keys, one per line",
		Example:    "  pontoon ls app/\n  pontoon ls --folders\n  pontoon ls -l\n  pontoon ls --values app/",
	}
	c.Flags().BoolVarP(&long, "long", "l", false,
		"also print the revision of the last change, the size and the remaining TTL")
	c.Flags().BoolVar(&values, "values", false, "also print a tab and the value, quoted if it is not a line of text")
	c.Flags().BoolVar(&folders, "folders", false, "list one level: print each folder, such as app/, instead of its keys")
	c.MarkFlagsMutuallyExclusive("long", "values")
	read := addReadFlags(c)
	return core.ClusterCommand(c, 0, 1, func(c *core.Call) error {
		state, err := read.options(c, c.Arg(0))
		if err != nil {
			return err
		}
		o := client.ListOptions{ReadOptions: state, KeysOnly: !long && !values}
		if folders {
			o.Delimiter = "/"
		}
		list, err := c.List(c.Context(), client.Range{Prefix: c.Arg(0)}, &o)
		switch {
		case err != nil:
			return err
		case c.JSON:
			return c.Output(list, "")
		case long:
			return c.OutputTable(list, keyTable(list))
		case values:
			return writeList(c.OutOrStdout(), list, keysAndValues)
		}
		return writeList(c.OutOrStdout(), list, keysOnly)
	})
}

// folderNames returns the folders of a list as they are printed. They come before the keys.
func folderNames(list api.List) (names []string) {
	for _, prefix := range list.Prefixes {
		names = append(names, display.OneLine(prefix))
	}
	for _, prefix := range list.PrefixesB64 {
		names = append(names, display.OneLine(string(prefix)))
	}
	return names
}

func keyTable(list api.List) string {
	const row = "%10v %8v %10s  %s\n"
	var b strings.Builder
	fmt.Fprintf(&b, row, "REVISION", "BYTES", "TTL", "KEY")
	for _, folder := range folderNames(list) {
		fmt.Fprintf(&b, row, "-", "-", "-", folder)
	}
	for _, e := range list.Items {
		fmt.Fprintf(&b, row, e.ModRevision, len(e.Value), remainingTTL(e), display.OneLine(e.Key))
	}
	return b.String()
}

// formatValues returns the output of ls --values.
func formatValues(list api.List) string {
	var b strings.Builder
	_ = writeList(&b, list, keysAndValues) // a Builder does not fail
	return b.String()
}

// listColumns says what the line of a key contains.
type listColumns int

const (
	keysOnly listColumns = iota
	keysAndValues
)

// writeList writes one line for each folder and each key.
func writeList(w io.Writer, list api.List, columns listColumns) error {
	out := bufio.NewWriterSize(w, 64<<10) // it keeps the first error for Flush
	for _, folder := range folderNames(list) {
		fmt.Fprintln(out, folder)
	}
	var line []byte
	for _, e := range list.Items {
		line = display.AppendOneLine(line[:0], e.Key)
		if columns == keysAndValues {
			line = display.AppendOneLine(append(line, '\t'), e.Value)
		}
		line = append(line, '\n')
		_, _ = out.Write(line)
	}
	return out.Flush()
}

func remainingTTL(e api.Entry) string {
	if e.Expires.IsZero() {
		return "-"
	}
	return max(0, time.Until(e.Expires).Round(time.Second)).String()
}
