package tests

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// demo is a running pontoon demo.
type demo struct {
	*process
	address  string   // of the console
	secret   string   // in the address, after the #
	commands []string // that it suggests
	temp     string   // contains its data
}

// startDemo starts pontoon demo, and waits until it shows what to try.
func startDemo(t *testing.T, args ...string) *demo {
	t.Helper()
	d := &demo{temp: t.TempDir()}
	began := time.Now()
	// A variable for a server must not affect the members.
	env := []string{"TMPDIR=" + d.temp, "PONTOON_PORT=1"}
	d.process = launch(t, t.TempDir(), env, append([]string{"demo"}, args...)...)
	waitFor(t, "the demo to start", func() bool {
		if !d.running() {
			t.Fatalf("exit code %d\n%s%s", d.cmd.ProcessState.ExitCode(), d.stdout.String(), d.stderr.String())
		}
		return strings.Contains(d.stdout.String(), "Press Ctrl-C")
	})
	t.Logf("accepted a write after %v", time.Since(began))
	m := regexp.MustCompile(`(http://[\d.:]+)/#cluster/(\w+)`).FindStringSubmatch(d.stdout.String())
	d.commands = regexp.MustCompile(`(?m)^  (?:curl|kill) .+$`).FindAllString(d.stdout.String(), -1)
	if m == nil || len(d.commands) != 3 {
		t.Fatalf("unexpected output:\n%s", d.stdout.String())
	}
	d.address, d.secret, d.url = m[0], m[2], m[1]
	return d
}

// demoState has the fields that the test needs.
type demoState struct {
	Count   int64
	Stopped []int
	PauseMS int64 `json:"pause_ms"`
	Lost    bool
}

// control sends a request like the console. It returns the status and the new state.
func (d *demo) control(method, action, secret string) (status int, st demoState) {
	d.t.Helper()
	r, err := http.NewRequest(method, d.url+"/demo/"+action, nil)
	if err != nil {
		d.t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+secret)
	a, err := web.Do(r)
	if err != nil {
		d.t.Fatal(err)
	}
	defer a.Body.Close()
	if a.StatusCode == http.StatusOK {
		if err := json.NewDecoder(a.Body).Decode(&st); err != nil {
			d.t.Fatal(err)
		}
	}
	return a.StatusCode, st
}

// waitForState waits until the state is as expected.
func (d *demo) waitForState(what string, ok func(demoState) bool) (st demoState) {
	d.t.Helper()
	waitFor(d.t, what, func() bool {
		_, st = d.control("GET", "state", d.secret)
		return ok(st)
	})
	return st
}

// checkGone waits until no member is running and no file is left.
func (d *demo) checkGone() {
	d.t.Helper()
	ports := regexp.MustCompile(`127\.0\.0\.1:\d+`).FindAllString(d.stdout.String(), -1)
	waitFor(d.t, "all members to end", func() bool {
		return !slices.ContainsFunc(ports, func(port string) bool {
			c, err := net.Dial("tcp", port)
			if err == nil {
				c.Close()
			}
			return err == nil
		})
	})
	waitFor(d.t, "the data to be deleted", func() bool {
		left, err := os.ReadDir(d.temp)
		return err == nil && len(left) == 0
	})
}

func TestDemo(t *testing.T) {
	t.Parallel()
	runTool(t, "curl", "--version")
	d := startDemo(t)
	run := func(command string) string {
		out, err := exec.Command("sh", "-c", command).CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
		return string(out)
	}
	run(d.commands[0])
	if got := run(d.commands[1]); !strings.HasSuffix(got, "hello") {
		t.Errorf("%s printed %q", d.commands[1], got)
	}

	if status, _ := d.control("POST", "stop", "wrong"); status != http.StatusForbidden {
		t.Errorf("a request without the token got the status %d", status)
	}
	for name, value := range map[string]string{"Origin": "http://example.com", "Host": "example.com"} {
		r, err := http.NewRequest("PUT", d.url+"/v1/kv/my-key", strings.NewReader("x"))
		if err != nil {
			t.Fatal(err)
		}
		if r.Header.Set(name, value); name == "Host" {
			r.Host = value
		}
		a, err := web.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if a.Body.Close(); a.StatusCode < 400 {
			t.Errorf("a write with %s: %s got the status %d", name, value, a.StatusCode)
		}
	}
	_, before := d.control("POST", "stop", d.secret)
	after := d.waitForState("writes after the leader was stopped", func(st demoState) bool {
		return st.PauseMS > 0 && st.Count > before.Count+1
	})
	if len(after.Stopped) != 1 || after.Lost {
		t.Errorf("unexpected state after the leader was stopped: %+v", after)
	}
	d.control("POST", "start", d.secret)
	d.waitForState("the member to start", func(st demoState) bool { return len(st.Stopped) == 0 })

	// A removed member is not mistaken for one that can be started again.
	waitFor(t, "member 3 to be removed", func() bool {
		_, _ = d.try("DELETE", "/v1/members/3", "") // rejected until the restarted member is up
		return strings.Contains(d.stdout.String(), "Member 3 was removed")
	})
	if _, st := d.control("GET", "state", d.secret); len(st.Stopped) != 0 {
		t.Errorf("after the removal, the console offers to start %v", st.Stopped)
	}

	d.signal(syscall.SIGINT)
	if code := d.wait(); code != 0 {
		t.Errorf("exit code %d after Ctrl-C", code)
	}
	d.checkGone()
	if errors := d.stderr.String(); errors != "" {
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
				d.crash()
			} else {
				runTool(t, "pkill", "-KILL", "-P", fmt.Sprint(d.cmd.Process.Pid))
				d.wait()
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
	d.stop()
	d = startDemo(t, "--keep", dir)
	if _, next := d.control("GET", "state", d.secret); next.Count <= st.Count {
		t.Errorf("the counter was %d, and is %d after a restart", st.Count, next.Count)
	}
}

func TestLongDemoConsole(t *testing.T) {
	t.Parallel()
	needChromium(t)
	d := startDemo(t)
	b := newTab(t, phoneWidth, phoneHeight)
	b.open(d.address)
	b.waitForText("#demo", "increases twice a second")
	b.waitFor("location.hash === '#cluster'") // the secret is no longer there
	b.waitForText("#verdict", "All three members are up")
	b.click("#demo button", "Stop the leader")
	b.waitForText("#demo", "ms, and none was lost")
	b.waitForText("#election", "is the leader in term")
	b.checkLegible()
	b.click("#demo button", "Start member")
	b.waitForText("#verdict", "All three members are up")
	d.stop()
	b.waitForText("#demo", "The demo has ended")
}
