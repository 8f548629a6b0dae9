package shell

import "testing"

func TestQuote(t *testing.T) {
	for word, want := range map[string]string{
		"/var/lib/pontoon": "/var/lib/pontoon",
		"":                 "''",
		"my cödé/it's":     `'my cödé/it'\''s'`,
		"a\nb":             `$'a\012b'`,
	} {
		if got := Quote(word); got != want {
			t.Errorf("%q is quoted as %s, want %s", word, got, want)
		}
	}
}
