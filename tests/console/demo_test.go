//go:build long

package console

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// demo is a running pontoon demo.
type demo struct {
	*harness.Process
	address  string   // of the console
	secret   string   // in the address, after the #
	commands []string // that it suggests
	temp     string   // contains its data
}

// startDemo starts pontoon demo, and parses its suggestions.
func startDemo(t *testing.T, args ...string) *demo {
	t.Helper()
	d := &demo{temp: t.TempDir()}
	began := time.Now()
	d.Process = harness.StartDemo(t, d.temp, args...)
	t.Logf("accepted a write after %v", time.Since(began))
	m := regexp.MustCompile(`(http://[\d.:]+)/#cluster/(\w+)`).FindStringSubmatch(d.Stdout())
	d.commands = regexp.MustCompile(`(?m)^  (?:curl|kill) .+$`).FindAllString(d.Stdout(), -1)
	if m == nil || len(d.commands) != 3 {
		t.Fatalf("unexpected output:\n%s", d.Stdout())
	}
	d.address, d.secret, d.URL = m[0], m[2], m[1]
	return d
}

// demoState has the fields that the test needs.
type demoState struct {
	Count   int64
	Stopped []int
	Summary string
	Lost    bool
}

// control sends a request like the console. It returns the status and the new state.
func (d *demo) control(method, action, secret string) (status int, st demoState) {
	d.T.Helper()
	a, err := d.Try(method, "/demo/"+action, "", "Authorization", "Bearer "+secret)
	harness.Must(d.T, err)
	if a.Status == http.StatusOK {
		st = harness.Decode[demoState](d.T, a.Body)
	}
	return a.Status, st
}

// waitForState waits until the state is as expected.
func (d *demo) waitForState(what string, ok func(demoState) bool) (st demoState) {
	d.T.Helper()
	poll.Until(d.T, what, func() bool {
		_, st = d.control("GET", "state", d.secret)
		return ok(st)
	})
	return st
}

// checkGone waits until no member is running and no file is left.
func (d *demo) checkGone() {
	d.T.Helper()
	ports := regexp.MustCompile(`127\.0\.0\.1:\d+`).FindAllString(d.Stdout(), -1)
	poll.Until(d.T, "all members to end", func() bool {
		return !slices.ContainsFunc(ports, func(port string) bool {
			c, err := net.Dial("tcp", port)
			if err == nil {
				c.Close()
			}
			return err == nil
		})
	})
	poll.Until(d.T, "the data to be deleted", func() bool {
		left, err := os.ReadDir(d.temp)
		return err == nil && len(left) == 0
	})
}

func TestDemo(t *testing.T) {
	t.Parallel()
	harness.Need(t, "curl")
	d := startDemo(t)
	run := func(command string) string { return harness.RunTool(t, "sh", "-c", command) }
	run(d.commands[0])
	if got := run(d.commands[1]); !strings.HasSuffix(got, "hello") {
		t.Errorf("%s printed %q", d.commands[1], got)
	}
	undo := pontoontest.Binary(t) + harness.Submatches(`( undo --prefix .+)`, d.Stdout())[0]
	if got := run(undo + " --yes"); !strings.Contains(got, "5 keys are back") {
		t.Errorf("%s printed %q", undo, got)
	}

	if status, _ := d.control("POST", "stop", "wrong"); status != http.StatusForbidden {
		t.Errorf("a request without the token got the status %d", status)
	}
	for name, value := range map[string]string{"Origin": "http://example.com", "Host": "example.com"} {
		if a, err := d.Try("PUT", "/v1/kv/my-key", "x", name, value); err != nil || a.Status < 400 {
			t.Errorf("a write with %s: %s got the status %d, %v", name, value, a.Status, err)
		}
	}
	_, before := d.control("POST", "stop", d.secret)
	after := d.waitForState("writes after the leader was stopped", func(st demoState) bool {
		return strings.Contains(st.Summary, "Writes paused for") && st.Count > before.Count+1
	})
	if len(after.Stopped) != 1 || after.Lost {
		t.Errorf("unexpected state after the leader was stopped: %+v", after)
	}
	d.control("POST", "start", d.secret)
	d.waitForState("the member to start", func(st demoState) bool { return len(st.Stopped) == 0 })

	// A removed member is not mistaken for one that can be started again.
	poll.Until(t, "member 3 to be removed", func() bool {
		_, _ = d.Try("DELETE", "/v1/members/3", "") // rejected until the restarted member is up
		return strings.Contains(d.Stdout(), "Member 3 was removed")
	})
	if _, st := d.control("GET", "state", d.secret); len(st.Stopped) != 0 {
		t.Errorf("after the removal, the console offers to start %v", st.Stopped)
	}

	d.Signal(syscall.SIGINT)
	d.WantExit(0)
	d.checkGone()
	if errors := d.Stderr(); errors != "" {
		t.Errorf("it reported errors:\n%s", errors)
	}
}

// Nothing is left behind if one of the two processes that look after the members is killed.
func TestDemoKilled(t *testing.T) {
	t.Parallel()
	for _, which := range []string{"the first process", "the supervisor"} {
		t.Run(which, func(t *testing.T) {
			t.Parallel()
			d := startDemo(t)
			if which == "the first process" {
				d.Kill()
			} else {
				harness.RunTool(t, "pkill", "-KILL", "-P", fmt.Sprint(d.PID()))
				d.Wait()
			}
			d.checkGone()
		})
	}
}

// With --keep, the next demo continues with the same data.
func TestDemoKeep(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	d := startDemo(t, "--keep", dir)
	st := d.waitForState("some increments", func(st demoState) bool { return st.Count > 2 })
	d.Want(http.StatusNoContent, http.MethodPut, "/v1/kv/config/checkout", "mine")
	d.Stop()
	d = startDemo(t, "--keep", dir)
	if got := d.Want(http.StatusOK, http.MethodGet, "/v1/kv/config/checkout", "").Body; got != "mine" {
		t.Errorf("the sample data has overwritten the user's value with %q", got)
	}
	if _, next := d.control("GET", "state", d.secret); next.Count <= st.Count {
		t.Errorf("the counter was %d, and is %d after a restart", st.Count, next.Count)
	}

	// The directory stays usable after a member was removed.
	poll.Until(t, "member 1 to be removed", func() bool {
		_, _ = d.Try("DELETE", "/v1/members/1", "") // rejected until all members are up
		return strings.Contains(d.Stdout(), "Member 1 was removed")
	})
	d.Stop()
	d = startDemo(t, "--keep", dir)
	d.Get("config/checkout", "mine")
	if !strings.Contains(d.Stdout(), "Two members are running") {
		t.Errorf("after a removal, the demo printed:\n%s", d.Stdout())
	}
}

func TestDemoConsole(t *testing.T) {
	t.Parallel()
	needChromium(t)
	d := startDemo(t)
	b := newTab(t, phoneWidth, phoneHeight)
	b.open(d.URL)
	b.waitForText("#demo", "open the address that pontoon demo printed")
	b.eval("location.href = " + quote(d.address)) // does not load the page again
	b.waitForText("#demo", "increases twice a second")
	b.waitFor("location.hash === '#cluster'") // the secret is no longer there
	b.waitForText("#verdict", "All three members are up")
	b.click("#demo button", "Stop the leader")
	b.waitForText("#demo", "ms, and none was lost")
	b.waitForText("#election", "is the leader in term")
	b.checkLegible()
	b.focus("#demo button", "Start member")
	b.press(kb.Enter)
	b.waitForText("#verdict", "All three members are up")
	b.waitFor("document.querySelector('#demo').contains(document.activeElement)")
	d.Stop()
	b.waitForText("#demo", "The demo has ended")
}

// The button stays disabled during its request, so that a second click cannot stop the next leader.
func TestDemoStopsOneMember(t *testing.T) {
	t.Parallel()
	needChromium(t)
	d := startDemo(t)
	b := newTab(t, 1280, 800, slowLink)
	b.open(d.address)
	b.hold("/demo/stop")
	b.click("#demo button", "Stop the leader")
	b.waitFor("held.length === 1")
	d.waitForState("a new leader", func(st demoState) bool { return st.Summary != "" })
	b.waitForUpdates()
	b.eval("document.querySelector('#demo .main').click()")
	b.release()
	b.waitForText("#demo", "none was lost")
	b.waitForUpdates()
	if _, st := d.control("GET", "state", d.secret); len(st.Stopped) != 1 {
		t.Errorf("members %v are stopped, want one", st.Stopped)
	}
}

// A tab without the demo's secret stops asking for its state.
func TestDemoSecondTab(t *testing.T) {
	t.Parallel()
	needChromium(t)
	b := newTab(t, 1280, 800, slowLink)
	b.open(startDemo(t).URL)
	b.waitForText("#demo", "open the address that pontoon demo printed")
	b.hold("/demo/state")
	b.waitForUpdates()
	b.want("held.length === 0")
}
