package undocmd

import (
	"testing"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/cli/core"
	"pontoon/internal/testing/clitest"
)

func TestHistoryOfRepeatedWrites(t *testing.T) {
	now := time.Date(2030, 1, 2, 15, 0, 0, 0, time.UTC)
	once := api.Action{FirstRevision: 2, LastRevision: 2, Time: now.Add(-time.Hour), Written: 1, Key: "counter"}
	once.Undo = "change=2"
	repeated := once
	repeated.FirstRevision = 3
	repeated.LastRevision = 90
	repeated.Undo = "change=3-90&key=counter"
	repeated.LastTime = now.Add(-time.Minute)

	const want = "REVISION  TIME                        BY       CHANGE                    TO UNDO\n" +
		"2         today 14:00:00              unknown  wrote counter             pontoon undo --change 2\n" +
		"3-90      today 14:00:00 to 14:59:00  unknown  wrote counter repeatedly  pontoon undo --change 3-90 counter\n"
	if got := actionTable(new(core.Call), []api.Action{repeated, once}, now); got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}

func TestUndoCommandLine(t *testing.T) {
	var c *core.Call
	command := core.ClusterCommand(&cobra.Command{Use: "history"}, 0, 0, func(call *core.Call) error {
		c = call
		return nil
	})
	if code, _, stderr := clitest.Execute(t.Context(), command, "--endpoints", "c:1"); code != 0 {
		t.Fatalf("exit code %d, want 0: %s", code, stderr)
	}
	for query, want := range map[string]string{
		"change=7-9&prefix=a+b&prefix=c":     "pontoon undo --change 7-9 --prefix 'a b' --prefix c --endpoints c:1",
		"change=9&events=delete&match=a%2Ab": "pontoon undo --change 9 --only-deletes --match 'a*b' --endpoints c:1",
		"change=7-9&key=--yes":               "pontoon undo --change 7-9 --endpoints c:1 -- --yes",
		"change=7-9&key=a%0A%27%FF1":         `pontoon undo --change 7-9 $'a\012\047\3771' --endpoints c:1`,
		"change=7-9&prefix=a%00b":            "(use the console)",
		"":                                   "(not possible with a lease)",
	} {
		if got := undoCommandLine(c, &api.Action{Undo: query}); got != want {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}
}
