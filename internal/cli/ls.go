package cli

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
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
	return clusterCommand(c, 0, 1, func(c *call) error {
		state, err := read.options(c, c.arg(0))
		if err != nil {
			return err
		}
		o := client.ListOptions{ReadOptions: state, KeysOnly: !long && !values}
		if folders {
			o.Delimiter = "/"
		}
		list, err := c.List(c.Context(), client.Range{Prefix: c.arg(0)}, &o)
		switch {
		case err != nil:
			return err
		case c.json:
			return c.print(list, "")
		case long:
			return c.printTable(list, keyTable(list))
		}
		return writeList(c.OutOrStdout(), list, values)
	})
}

// folderNames returns the folders of a list as they are printed. They come before the keys.
func folderNames(list api.List) (names []string) {
	for _, prefix := range list.Prefixes {
		names = append(names, oneLine(prefix))
	}
	for _, prefix := range list.PrefixesB64 {
		names = append(names, oneLine(string(prefix)))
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
		fmt.Fprintf(&b, row, e.ModRevision, len(e.Value), remainingTTL(e), oneLine(e.Key))
	}
	return b.String()
}

// formatValues returns the output of ls --values.
func formatValues(list api.List) string {
	var b strings.Builder
	_ = writeList(&b, list, true) // a Builder does not fail
	return b.String()
}

// writeList writes one line for each folder and each key.
func writeList(w io.Writer, list api.List, withValues bool) error {
	out := bufio.NewWriterSize(w, 64<<10) // it keeps the first error for Flush
	for _, folder := range folderNames(list) {
		fmt.Fprintln(out, folder)
	}
	var line []byte
	for _, e := range list.Items {
		line = appendOneLine(line[:0], e.Key)
		if withValues {
			line = appendOneLine(append(line, '\t'), e.Value)
		}
		line = append(line, '\n')
		_, _ = out.Write(line)
	}
	return out.Flush()
}

// oneLine returns s, quoted if it contains control characters (such as line breaks) or is not valid UTF-8.
func oneLine(s string) string { return string(appendOneLine(nil, s)) }

// appendOneLine appends the result of oneLine to dst.
func appendOneLine[T string | []byte](dst []byte, text T) []byte {
	plain := 0 // these bytes need no decoding
	for plain < len(text) && isPrintableASCII(text[plain]) {
		plain++
	}
	rest := string(text[plain:])
	if !utf8.ValidString(rest) || strings.ContainsFunc(rest, unicode.IsControl) {
		return appendQuoted(dst, text)
	}
	return append(dst, text...)
}

// appendQuoted returns the same as strconv.AppendQuote. That function is slow, so it gets only the parts that it may
// have to escape.
func appendQuoted[T string | []byte](dst []byte, text T) []byte {
	isLiteral := func(c byte) bool { return isPrintableASCII(c) && c != '"' && c != '\\' }
	var quoted []byte
	dst = append(dst, '"')
	for len(text) > 0 {
		start := 0
		for start < len(text) && isLiteral(text[start]) {
			start++
		}
		end := start
		for end < len(text) && !isLiteral(text[end]) {
			end++
		}
		quoted = strconv.AppendQuote(quoted[:0], string(text[start:end]))
		dst = append(dst, text[:start]...)
		dst = append(dst, quoted[1:len(quoted)-1]...)
		text = text[end:]
	}
	return append(dst, '"')
}

func isPrintableASCII(c byte) bool { return c >= ' ' && c <= '~' }

func remainingTTL(e api.Entry) string {
	if e.Expires.IsZero() {
		return "-"
	}
	return max(0, time.Until(e.Expires).Round(time.Second)).String()
}
