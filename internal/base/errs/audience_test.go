package errs

import (
	"regexp"
	"testing"
)

func TestCommandHintsNameNoRequests(t *testing.T) {
	onlyHTTP := regexp.MustCompile(`\b(GET|PUT|POST|DELETE|ETag|Authorization)\b|/v1/|[?=]`)
	for _, err := range All() {
		hint := FindFor(err, Commands).Hint
		if found := onlyHTTP.FindString(hint); found != "" || hint == "" {
			t.Errorf("%v: the hint for commands is %q; declare one without %q", err, hint, found)
		}
	}
}

func TestHintFor(t *testing.T) {
	for _, x := range []struct {
		err            Error
		http, commands string
	}{
		{Error{}, "", ""},
		{Error{Hint: "wait"}, "wait", "wait"},
		{Error{Hint: "force=true", CommandHint: "--force"}, "force=true", "--force"},
	} {
		if x.err.HintFor(HTTP) != x.http || x.err.HintFor(Commands) != x.commands {
			t.Errorf("%#v: want %q for HTTP and %q for commands", x.err, x.http, x.commands)
		}
	}
}
