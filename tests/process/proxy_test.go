//go:build long

package process

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/proxytest"
	"pontoon/tests/internal/harness"
)

// proxiedProgram is the command line or an example script, behind a proxy of its own.
type proxiedProgram struct {
	*proxytest.Proxy
	member *harness.Process
	start  func(args ...string) *harness.Process
	dashes []string // what precedes a command to run
}

// forEachProxiedProgram runs a parallel subtest for each program, with a new member.
func forEachProxiedProgram(t *testing.T, test func(*testing.T, proxiedProgram)) {
	for _, name := range []string{"pontoon", "curl", "Python", "JavaScript"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartCluster(t, 1)
			p := proxiedProgram{Proxy: proxytest.New(t, s.Procs[1].URL), member: s.Procs[1]}
			var command []string
			if name == "pontoon" {
				command = []string{s.Binary}
				p.dashes = []string{"--"}
			} else {
				command = exampleCommand(t, name)
			}
			p.start = func(args ...string) *harness.Process {
				return runExample(t, command, []string{"PONTOON_ENDPOINTS=" + p.URL}, args...)
			}
			test(t, p)
		})
	}
}

// run starts a program's command that runs another one, such as lock.
func (p proxiedProgram) run(command, key string, job ...string) *harness.Process {
	return p.start(append(append([]string{command, key}, p.dashes...), job...)...)
}

// Each program uses exactly the key that it was given, although the proxy cleans paths.
func TestKeysThroughProxy(t *testing.T) {
	t.Parallel()
	forEachProxiedProgram(t, func(t *testing.T, p proxiedProgram) {
		p.member.Put("a/b", "unrelated")
		for _, key := range []string{"/a/b", "a//b", "a/./b", "a/c/../b", "..", "/", "/a +&%?#ü", "c/d +&%?#ü", "c/"} {
			target := api.KeyTarget(key, nil)
			p.start("put", key, "old").WantExit(0)
			p.run("update", key, "sed", "s/old/new/").WantExit(0)
			get := p.start("get", key)
			get.WantExit(0)
			if stored := p.member.Want(http.StatusOK, "GET", target, "").Body; stored != "new" || get.Stdout() != "new" {
				t.Errorf("the key %q has the value %q, and get prints %q; want the updated value", key, stored, get.Stdout())
			}
			p.start("del", key).WantExit(0)
			p.member.Want(http.StatusNotFound, "GET", target, "")
		}

		holder := p.run("lock", "/a/b", "sleep", "2")
		p.member.WaitForStatus(http.StatusOK, "GET", api.KeyTarget("/a/b", nil), "")
		holder.WantExit(0)
		p.member.Get("a/b", "unrelated")
	})
}

// A write, a read and a watch all outlast the proxy's own responses, and print nothing of them.
func TestProgramsIgnoreProxyResponses(t *testing.T) {
	t.Parallel()
	forEachProxiedProgram(t, func(t *testing.T, p proxiedProgram) {
		p.member.Put("fixed", "value")
		watch := p.start("watch", "k")
		poll.Until(t, "the watch to begin", func() bool { return p.member.Metric("pontoon_watchers") > 0 })
		for i, page := range proxytest.Pages {
			value := fmt.Sprint("value-", i)
			p.Respond(&page)
			put := p.start("put", "k", value)
			get := p.start("get", "fixed")
			intercepted := p.Intercepted.Load()
			poll.Until(t, "several retries", func() bool { return p.Intercepted.Load() > intercepted+6 })
			p.Respond(nil)

			put.WantExit(0)
			get.WantExit(0)
			p.member.Get("k", value)
			if get.Stdout() != "value" {
				t.Errorf("after the page %+v, get prints %q, want the value", page, get.Stdout())
			}
			poll.Until(t, "the watch to show "+value, func() bool { return strings.Contains(watch.Stdout(), value) })
		}
	})
}

// If only the proxy responds, a lock's job does not run, and the error says what has happened.
func TestProgramsReportProxyResponse(t *testing.T) {
	t.Parallel()
	forEachProxiedProgram(t, func(t *testing.T, p proxiedProgram) {
		p.Respond(&proxytest.Page{Status: http.StatusOK})
		lock := p.run("lock", "job", "echo", "running")
		put := p.start("put", "k", "v")
		put.WantExit(1)
		if text := put.Stderr(); !strings.Contains(text, "200") || !strings.Contains(text, "proxy") {
			t.Errorf("put has failed with %q, want the status and the proxy", text)
		}
		if lock.Stdout() != "" {
			t.Error("the lock's job has run, want it to need a member's response")
		}
	})
}

// A watch shows the existing keys of another cluster, even those whose revisions it has already passed.
func TestWatchesStartOverInOtherCluster(t *testing.T) {
	t.Parallel()
	forEachProxiedProgram(t, func(t *testing.T, p proxiedProgram) {
		other := harness.StartCluster(t, 1).Procs[1]
		other.Put("k/early", "second-store")
		for range 10 {
			other.Put("filler", "")
		}
		watch := p.start("watch", "k/")
		poll.Until(t, "the first store's key", func() bool {
			if p.member.Metric("pontoon_watchers") > 0 && p.member.Status().Revision < 5 {
				p.member.Put("k/a", "first-store")
			}
			return strings.Contains(watch.Stdout(), "first-store")
		})
		p.Forward(other.URL)
		poll.Until(t, "the second store's key", func() bool { return strings.Contains(watch.Stdout(), "second-store") })
	})
}
