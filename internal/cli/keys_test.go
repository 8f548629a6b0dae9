package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pontoon/internal/testing/fakemember"
)

func TestPutOfDash(t *testing.T) {
	stored := make(chan string, 1)
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		value, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		stored <- string(value)
		w.Header().Set("ETag", `"2"`)
	}))
	defer member.Close()

	for args, want := range map[string]string{
		"-- key -":       "-",
		"key -- -":       "-",
		"key -":          "input",
		"key - --":       "input",
		"key - --create": "input",
		"-- key":         "input",
	} {
		put := putCommand()
		put.SetArgs(append([]string{"--endpoints", member.URL}, strings.Fields(args)...))
		put.SetIn(strings.NewReader("input"))
		if err := put.ExecuteContext(t.Context()); err != nil {
			t.Fatalf("put %s: %v", args, err)
		}
		if got := <-stored; got != want {
			t.Errorf("put %s stored %q, want %q", args, got, want)
		}
	}
}
