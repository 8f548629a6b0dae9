package cli

import (
	"context"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/fakemember"
)

// If a lock stays taken, the command names its holder, and gives up after --wait.
func TestLockWait(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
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
			fmt.Fprint(w, `{"code":"precondition_failed","outcome":"not_applied","status":412}`)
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

// The exit code shows that a lock was lost, even if the command has ended before a renewal could notice.
func TestLockLostBeforeRenewal(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/leases/") {
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, `{"code":"lease_not_found","outcome":"not_applied","status":404}`)
			return
		}
		fmt.Fprint(w, `{"lease":"5","mod_revision":7}`)
	}))
	defer member.Close()
	for _, script := range []string{"exit 0", "exit 4"} {
		code, _, stderr := runCommand(t, "lock", "l", "--endpoints", member.URL, "--ttl=1h", "--", "sh", "-c", script)
		if code != 1 || !strings.Contains(stderr, "lost the lock") {
			t.Errorf("%s: exit code %d, %q; want 1 and a message about the lost lock", script, code, stderr)
		}
	}
}

func TestPutUnderWithTTL(t *testing.T) {
	requests := make(chan string, 1)
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // an incomplete body fails the test
		requests <- string(body)
		fmt.Fprint(w, `{"succeeded":true}`)
	}))
	defer member.Close()
	t.Setenv("PONTOON_FENCE", "7")
	code, _, stderr := runCommand(t, "put", "--endpoints", member.URL, "--under", "l", "--ttl", "90s", "k", "v")
	if code != 0 {
		t.Fatalf("put --under: exit code %d, %q; want 0", code, stderr)
	}
	if got, want := <-requests, `"ttl":"1m30s"`; !strings.Contains(got, want) {
		t.Errorf("the transaction is %s, want it to contain %s", got, want)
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
	if strings.Count(stderr.String(), "exit status 3; still watching\n") != 2 {
		t.Errorf("want two warnings, got %q", stderr.String())
	}
}

// A command counts as successful even if it leaves behind a running service that has inherited its unread input.
func TestWatchCommandStartsService(t *testing.T) {
	var stderr strings.Builder
	const script = `exec 3<&0; while [ -d "$0" ]; do sleep 1; done > /dev/null 2>&1 &`
	c := &call{Command: &cobra.Command{}, argv: []string{"sh", "-c", script, t.TempDir()}}
	c.SetContext(t.Context())
	c.SetErr(&stderr)
	failed, err := c.runForChange("the list", "retrying", strings.Repeat("x", 2<<20))
	if failed || err != nil {
		t.Errorf("the command failed: %t, %v, %q; want success", failed, err, &stderr)
	}
}

// watch --list repeats a failed command after a growing pause. A change ends the pause, and a success resets it.
func TestWatchListRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 204*time.Second)
		defer cancel()
		c := &call{Command: &cobra.Command{}, argv: []string{"sh", "-c", `case "$(cat)" in *good*) exit 0;; esac; exit 1`}}
		c.SetContext(ctx)
		c.SetErr(&strings.Builder{})

		value := "bad"
		changes := make(chan string)
		time.AfterFunc(40*time.Second, func() { changes <- "bad" })
		time.AfterFunc(100*time.Second, func() { changes <- "good" })
		time.AfterFunc(200*time.Second, func() { changes <- "bad" })
		began := time.Now()
		var starts []float64
		err := c.watchList(func(ctx context.Context) iter.Seq2[api.List, error] {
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

func TestPutUnderRefusesLockKey(t *testing.T) {
	t.Setenv("PONTOON_FENCE", "1")
	code, _, stderr := runCommand(t, "put", "--endpoints=127.0.0.1:1", "--timeout=1s", "--under", "l", "l", "value")
	if code != 2 || !strings.Contains(stderr, "use another key") {
		t.Errorf("put --under l l: exit code %d, %q; want 2 and the advice to use another key", code, stderr)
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
