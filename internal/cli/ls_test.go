package cli

import (
	"errors"
	"io"
	"testing"

	"pontoon/api"
)

func TestListQuotesWhatIsNotOneLine(t *testing.T) {
	for text, want := range map[string]string{
		"":          "",
		` "a" \ ~`:  ` "a" \ ~`,
		"größe €":   "größe €",
		"a\tb":      `"a\tb"`,
		"a\x1f":     `"a\x1f"`,
		"a\x7f":     `"a\x7f"`,
		"aé\n":      `"aé\n"`,
		"a\u009b2J": `"a\u009b2J"`,
		"a\xff":     `"a\xff"`,
	} {
		list := api.List{Prefixes: []string{text}, Items: []api.Entry{{Key: text, Value: []byte(text)}}}
		if got := formatValues(list); got != want+"\n"+want+"\t"+want+"\n" {
			t.Errorf("the list with %q is %q, want %s as folder, key and value", text, got, want)
		}
	}
}

func TestListReportsFailedOutput(t *testing.T) {
	r, w := io.Pipe()
	r.Close()
	if err := writeList(w, api.List{Items: []api.Entry{{Key: "a"}}}, keysOnly); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("got %v, want %v", err, io.ErrClosedPipe)
	}
}
