package display

import (
	"strconv"
	"testing"
)

func FuzzAppendQuoted(f *testing.F) {
	for _, text := range []string{"", "a", "\n", `a"b\c`, "é\xc3a\xa9\u009b\x7f~ \U0001f600", "a: 1\r\nb: 2\n"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got, want := string(appendQuoted([]byte("x"), text)), "x"+strconv.Quote(text); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}
