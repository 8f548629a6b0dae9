package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
)

// If a lock stays taken, the command names its holder, and gives up after --wait.
func TestLockWait(t *testing.T) {
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v1/watch":
			<-r.Context().Done()
		case r.Method == http.MethodGet:
			fmt.Fprint(w, `{"key":"l","value":"anna"}`)
		default:
			if ttl := r.URL.Query().Get("ttl"); ttl != "48h0m0s" {
				t.Errorf("the TTL is %s", ttl)
			}
			w.WriteHeader(http.StatusPreconditionFailed)
			fmt.Fprint(w, `{"code":"precondition_failed","status":412}`)
		}
	}))
	defer member.Close()
	for wait, want := range map[string]string{
		"0":   "taken by \"anna\"\n",
		"1ms": "taken by \"anna\"; waiting\npontoon: could not acquire the lock within 1ms\n",
	} {
		code, _, stderr := runCommand(t, "lock", "l", "--endpoints", member.URL, "--ttl=2d", "--wait", wait, "--", "true")
		if code != 4 || !strings.HasSuffix(stderr, want) {
			t.Errorf("--wait %s: exit code %d, %q", wait, code, stderr)
		}
	}
}

// A command that fails does not end a watch.
func TestWatchCommandFails(t *testing.T) {
	var stderr strings.Builder
	c := &call{Command: &cobra.Command{}, argv: []string{"sh", "-c", "exit 3"}}
	c.SetContext(t.Context())
	c.SetErr(&stderr)
	if err := c.handleChange(api.Change{Events: make([]api.Event, 2)}); err != nil {
		t.Error(err)
	}
	if err := c.listHandler()(api.List{}); err != nil {
		t.Error(err)
	}
	if strings.Count(stderr.String(), "exit status 3; still watching\n") != 3 {
		t.Errorf("want three warnings, got %q", stderr.String())
	}
}

// During an outage, a command that keeps trying warns once a minute.
func TestKeepTrying(t *testing.T) {
	t.Setenv("PONTOON_ENDPOINTS", "unused:1")
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		c := newCall(&cobra.Command{})
		c.options = connectionOptions(c.Command)
		c.SetErr(&stderr)
		if err := c.connect(); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		err := c.keepTrying(t.Context(), func() error {
			if time.Since(began) < 150*time.Second {
				return &client.Error{Status: http.StatusServiceUnavailable}
			}
			return nil
		})
		if err != nil || strings.Count(stderr.String(), "\n") != 3 {
			t.Errorf("want three warnings, got %v, %q", err, stderr.String())
		}
	})
}
