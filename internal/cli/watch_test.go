package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/internal/cli/core"
	"pontoon/internal/testing/fakemember"
)

// A command that fails does not end a watch.
func TestWatchCommandFails(t *testing.T) {
	var stderr strings.Builder
	c := &core.Call{Command: &cobra.Command{}, Program: []string{"sh", "-c", "exit 3"}}
	c.SetContext(t.Context())
	c.SetErr(&stderr)
	if err := handleChange(c, api.Change{Events: make([]api.Event, 2)}); err != nil {
		t.Error(err)
	}
	if strings.Count(stderr.String(), "exit status 3; still watching\n") != 2 {
		t.Errorf("want two warnings, got %q", stderr.String())
	}
}

// A command counts as successful even if it leaves behind a running service that has inherited its unread input.
func TestWatchCommandStartsService(t *testing.T) {
	var stderr strings.Builder
	const script = `exec 3<&0; while [ -d "$0" ]; do sleep 1; done > /dev/null 2>&1 &`
	c := &core.Call{Command: &cobra.Command{}, Program: []string{"sh", "-c", script, t.TempDir()}}
	c.SetContext(t.Context())
	c.SetErr(&stderr)
	failed, err := runForChange(c, "the list", "retrying", strings.Repeat("x", 2<<20))
	if failed || err != nil {
		t.Errorf("the command failed: %t, %v, %q; want success", failed, err, &stderr)
	}
}

// watch --list repeats a failed command after a growing pause. A change ends the pause, and a success resets it.
func TestWatchListRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 204*time.Second)
		defer cancel()
		c := &core.Call{Command: &cobra.Command{}, Program: []string{"sh", "-c", `case "$(cat)" in *good*) exit 0;; esac; exit 1`}}
		c.SetContext(ctx)
		c.SetErr(&strings.Builder{})

		value := "bad"
		changes := make(chan string)
		time.AfterFunc(40*time.Second, func() { changes <- "bad" })
		time.AfterFunc(100*time.Second, func() { changes <- "good" })
		time.AfterFunc(200*time.Second, func() { changes <- "bad" })
		began := time.Now()
		var starts []float64
		err := watchList(c, func(ctx context.Context) iter.Seq2[api.List, error] {
			starts = append(starts, time.Since(began).Seconds())
			return func(yield func(api.List, error) bool) {
				for yield(api.List{Items: []api.Entry{{Key: "k", Value: []byte(value)}}}, ctx.Err()) {
					select {
					case value = <-changes:
					case <-ctx.Done():
					}
				}
			}
		})
		const want = "[0 1 3 7 15 31 61 91 201 203]"
		if err != nil || fmt.Sprint(starts) != want {
			t.Errorf("the watch started at seconds %v and returned %v, want %s and no error", starts, err, want)
		}
	})
}

// A change is printed as one line per key, even if the value has several; or as one line of JSON.
func TestWatchLines(t *testing.T) {
	change := api.Change{Revision: 7, Events: []api.Event{
		{Type: api.EventPut, Entry: api.Entry{Key: "a b", Value: []byte("one\ntwo"), ModRevision: 7}},
		{Type: api.EventDelete, Entry: api.Entry{Key: "c", ModRevision: 7}},
	}}
	var encoded strings.Builder
	if err := json.NewEncoder(&encoded).Encode(change); err != nil {
		t.Fatal(err)
	}
	for asJSON, want := range map[bool]string{
		false: "7 put a b\t\"one\\ntwo\"\n7 delete c\n",
		true:  encoded.String(),
	} {
		var out strings.Builder
		c := &core.Call{Command: &cobra.Command{}, JSON: asJSON}
		c.SetOut(&out)
		if err := handleChange(c, change); err != nil || out.String() != want {
			t.Errorf("%q, %v, want %q", out.String(), err, want)
		}
	}
}

// Keys that no environment variable can hold are skipped with a warning, because one client must not end the watches of
// others.
func TestWatchCommandSkipsKeys(t *testing.T) {
	var change api.Change
	for _, key := range []string{"nul\x00", strings.Repeat("long", 1<<16), "good"} {
		change.Events = append(change.Events, api.Event{Type: api.EventPut, Entry: api.Entry{Key: key, ModRevision: 7}})
	}
	var stdout, stderr strings.Builder
	c := &core.Call{Command: &cobra.Command{}, Program: []string{"sh", "-c", `echo "$PONTOON_KEY"`}}
	c.SetContext(t.Context())
	c.SetOut(&stdout)
	c.SetErr(&stderr)
	if err := handleChange(c, change); err != nil {
		t.Errorf("handleChange returned %v, want no error", err)
	}
	if want := "good\n"; stdout.String() != want {
		t.Errorf("the command printed %q, want %q", stdout.String(), want)
	}
	if got := strings.Count(stderr.String(), "pontoon: skipped the put of"); got != 2 {
		t.Errorf("stderr reports %d skipped puts, want 2: %.999q", got, stderr.String())
	}
}

// If changes are no longer available, a watch continues with the keys that were written in the meantime.
func TestWatchContinuesAfterGap(t *testing.T) {
	const known = `{"type":"put","entry":{"key":"a","mod_revision":9}}`
	const missed = `{"type":"put","entry":{"key":"b","mod_revision":12}}`
	responses := []struct {
		status int
		body   string
	}{
		{200, `{"revision":9,"events":[` + known + `]}`},
		{410, `{"code":"revision_compacted","outcome":"not_applied","status":410}`},
		{200, `{"revision":90,"events":[` + known + `,` + missed + `],"initial":true}`},
		{400, `{"code":"bad_request","outcome":"not_applied","status":400}`},
	}
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Kv-Revision", "8")
		w.WriteHeader(responses[0].status)
		_, _ = w.Write([]byte(responses[0].body)) // if it fails, the client reports it
		responses = responses[1:]
	}))
	defer member.Close()
	code, stdout, stderr := runCommand(t, "watch", "--endpoints", member.URL)
	if code != 2 || stdout != "9 put a\t\n12 put b\t\n" || !strings.Contains(stderr, "before revision 90") {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
}
