// Package display formats keys, values, names and times for the output of commands. Text from a cluster must not be
// able to control a terminal, or to pass for other text.
package display

import (
	"fmt"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"

	"github.com/dustin/go-humanize/english"

	"pontoon/internal/base/shell"
)

// OneLine returns s, quoted if it contains control characters (such as line breaks) or is not valid UTF-8.
func OneLine(s string) string { return string(AppendOneLine(nil, s)) }

// AppendOneLine appends the result of OneLine to dst.
func AppendOneLine[T string | []byte](dst []byte, text T) []byte {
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

// Table returns the rows as lines, with their tab-separated columns aligned.
func Table(rows []string) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(w, row)
	}
	_ = w.Flush() // to memory
	return b.String()
}

// CountKeys returns "1 key", or "1,200 keys".
func CountKeys[N int | int64](n N) string { return english.Plural(int(n), "key", "") }

// QuoteNames returns a list of token names in which different names look different.
func QuoteNames(names []string) string {
	var quoted []string
	for _, name := range names {
		quoted = append(quoted, shell.QuoteASCII(name))
	}
	return strings.Join(quoted, ", ")
}
