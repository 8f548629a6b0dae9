package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// This file makes sure that different texts never look equal in a review.

// showDiffLines returns the lines of a diff with their invisible characters escaped. They are followed by a note for
// each line that looks like the one that it replaces.
func showDiffLines(lines []string) []string {
	var shown, notes, removed []string
	for _, line := range lines {
		shown = append(shown, escapeInvisible(line))
		switch {
		case line[0] == '-':
			removed = append(removed, line[1:])
		case line[0] == '+' && len(removed) > 0:
			if looksAlike(escapeInvisible(removed[0]), escapeInvisible(line[1:])) {
				notes = append(notes, fmt.Sprintf("Note: %+q becomes %+q", removed[0], line[1:]))
			}
			removed = removed[1:]
		case line[0] != '\\': // that line only says that a line break is missing
			removed = nil
		}
	}
	return append(shown, notes...)
}

// escapeInvisible puts each escape sequence between ⟨ and ⟩, and escapes ⟨ too. So no text can imitate an escape
// sequence, and backslashes can stay as they are.
func escapeInvisible(line string) string {
	var b strings.Builder
	for _, r := range line {
		if r == '⟨' || (isInvisible(r) && r != '\t') {
			b.WriteString("⟨" + strings.Trim(strconv.QuoteRuneToASCII(r), "'") + "⟩")
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

func isInvisible(r rune) bool {
	const blankBraille = '\u2800'
	return !unicode.IsPrint(r) || r == blankBraille ||
		unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
}

// looksAlike reports whether two lines differ, but only in ways that are easy to miss: in trailing spaces, in tabs, in
// Unicode normalization, or in characters from another alphabet.
func looksAlike(a, b string) bool {
	hasTab := strings.Contains(a, "\t") || strings.Contains(b, "\t")
	appearance := func(line string) []rune {
		if hasTab {
			line = strings.Join(strings.Fields(line), " ")
		}
		return []rune(strings.TrimRight(norm.NFKC.String(line), " "))
	}
	mayLookEqual := func(x, y rune) bool {
		return x == y || (x < utf8.RuneSelf) != (y < utf8.RuneSelf) || unicode.Is(unicode.Greek, x) != unicode.Is(unicode.Greek, y)
	}
	return a != b && slices.EqualFunc(appearance(a), appearance(b), mayLookEqual)
}

// printableKey returns a key as it is, or quoted if it could be mistaken for another one.
func printableKey(key string) string {
	isPlain := utf8.ValidString(key) && norm.NFC.IsNormalString(key) && !strings.ContainsFunc(key, isInvisible)
	if !isPlain || strings.HasPrefix(key, `"`) || strings.HasSuffix(key, " ") {
		return strconv.QuoteToASCII(key)
	}
	return key
}
