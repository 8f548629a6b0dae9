package shell

import "testing"

// cmd.exe supports only double quotes, so the text between them must never contain a closing quote or a variable.
func TestQuoteWindows(t *testing.T) {
	for word, want := range map[string]string{
		"app/color":   "app/color",
		"*":           `"*"`,
		`C:\it's a&b`: `"C:\it's a&b"`,
		`"&%x\`:       `"$([char]34)&$([char]37)x$([char]92)"`,
	} {
		if got := quoteWindows(word); got != want {
			t.Errorf("%q is quoted as %s, want %s", word, got, want)
		}
	}
}

func TestQuote(t *testing.T) {
	for word, want := range map[string]string{
		"/var/lib/pontoon": "/var/lib/pontoon",
		"":                 "''",
		"my cödé/it's":     `'my cödé/it'\''s'`,
		`a\b`:              `'a'\\'b'`,
		"a\nb":             `$'a\012b'`,
	} {
		if got := Quote(word); got != want {
			t.Errorf("%q is quoted as %s, want %s", word, got, want)
		}
	}
}
