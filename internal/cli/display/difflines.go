package display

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

// DiffLines returns the lines of a diff with their invisible characters escaped. They are followed by a note for
// each added line that looks like a removed one.
func DiffLines(lines []string) []string {
	var shown, notes, removed []string
	byOutline := map[string]string{} // finds a removed line even if it has moved, or others have been inserted
	for _, line := range lines {
		if line[0] == '-' {
			byOutline[outline(line[1:])] = line[1:]
		}
	}
	for _, line := range lines {
		shown = append(shown, escapeInvisible(line))
		switch text := line[1:]; {
		case line[0] == '-':
			removed = append(removed, text)
		case line[0] == '+':
			old, found := byOutline[outline(text)]
			if len(removed) > 0 {
				if !found || looksAlike(removed[0], text) {
					old = removed[0]
					found = true
				}
				removed = removed[1:]
			}
			if found && looksAlike(old, text) {
				notes = append(notes, fmt.Sprintf("Note: %+q becomes %+q", old, text))
			}
		case line[0] != '\\': // that line only says that a line break is missing
			removed = nil
		}
	}
	return append(shown, notes...)
}

// outline returns a line in normal form, and with single spaces between its words.
func outline(line string) string { return strings.Join(strings.Fields(norm.NFKC.String(line)), " ") }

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
		line = escapeInvisible(line)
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

// Key returns a key as it is, or quoted if it could be mistaken for another one.
func Key(key string) string {
	isPlain := utf8.ValidString(key) && norm.NFC.IsNormalString(key) && !strings.ContainsFunc(key, isInvisible)
	if !isPlain || strings.HasPrefix(key, `"`) || strings.HasSuffix(key, " ") {
		return strconv.QuoteToASCII(key)
	}
	return key
}
