package tests

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestProcessFlags(t *testing.T) {
	t.Parallel()
	ports := freePorts(t, 3)
	port, peer, unused := strconv.Itoa(ports[0]), fmt.Sprintf("http://127.0.0.1:%d", ports[1]), strconv.Itoa(ports[2])
	var version string
	for _, tt := range []struct {
		name string
		env  []string
		args []string
	}{
		{"two dashes", nil, []string{"--id", "1", "--cluster", peer, "--port", port}},
		{"one dash", nil, []string{"-id=1", "-cluster=" + peer, "-port=" + port, "-join=false"}},
		{"environment", []string{
			"PONTOON_ID=7", "PONTOON_CLUSTER=7=" + peer, "PONTOON_PORT=" + port, "PONTOON_DATA_DIR=elsewhere",
		}, nil},
		{"a flag wins", []string{"PONTOON_CLUSTER=" + peer, "PONTOON_PORT=" + unused}, []string{"--port", port}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := launch(t, t.TempDir(), tt.env, tt.args...)
			p.url = "http://127.0.0.1:" + port
			p.ready()
			p.put("my-key", tt.name)
			p.get("my-key", tt.name)
			st, err := p.status()
			if err != nil {
				t.Fatal(err)
			}
			version = st.Version
			if c, err := net.Dial("tcp", "127.0.0.1:"+unused); err == nil {
				c.Close()
				t.Error("the port in PONTOON_PORT is open, too")
			}
			if tt.name == "environment" {
				if st.ID != 7 {
					t.Errorf("id %d, want 7", st.ID)
				}
				if _, err := os.Stat(filepath.Join(p.cmd.Dir, "elsewhere", "LOCK")); err != nil {
					t.Error(err)
				}
			}
			p.stop()
		})
	}

	flags := flagsOf(t)
	for _, args := range [][]string{{"--help"}, {"-h"}, {"help"}} {
		help := launch(t, t.TempDir(), nil, args...)
		if code := help.wait(); code != 0 || help.stderr.String() != "" {
			t.Errorf("%v: exit code %d, stderr %q", args, code, help.stderr.String())
		}
		for name := range flags {
			if !strings.Contains(help.stdout.String(), " --"+name+" ") {
				t.Errorf("%v does not list --%s", args, name)
			}
		}
	}
	v := launch(t, t.TempDir(), nil, "version")
	if code := v.wait(); code != 0 || !strings.HasPrefix(v.stdout.String(), "pontoon "+version+" ") {
		t.Errorf("version: exit code %d, %q", code, v.stdout.String())
	}
}

// flagsOf returns the flags of a command and their defaults, from its help text.
func flagsOf(t *testing.T, command ...string) map[string]string {
	t.Helper()
	help := launch(t, t.TempDir(), nil, append(command, "--help")...)
	if code := help.wait(); code != 0 || help.stderr.String() != "" {
		t.Errorf("%s: exit code %d, %q", help.name, code, help.stderr.String())
	}
	flags := map[string]string{}
	for _, text := range regexp.MustCompile(`(?m)^ +(-[a-z], )?--`).Split(help.stdout.String(), -1)[1:] {
		name := regexp.MustCompile(`^[a-z-]+`).FindString(text)
		flags[name] = ""
		if d := regexp.MustCompile(`\(default\s+"?([^")]*)"?\)\s*$`).FindStringSubmatch(text); d != nil {
			flags[name] = strings.Join(strings.Fields(d[1]), " ") // the text wraps long lines
		}
	}
	if len(flags) < 10 {
		t.Fatalf("%s: found only the flags %v", help.name, flags)
	}
	return flags
}

// badStart describes a start that must fail. The process must exit soon, with one line for the operator and without a
// stack trace.
type badStart struct {
	code    int    // exit code
	message string // part of the line for the operator
}

func (b badStart) check(t *testing.T, p *process) {
	t.Helper()
	if code := p.wait(); code != b.code {
		t.Errorf("%s: exit code %d, want %d", p.name, code, b.code)
	}
	messages := 0
	for line := range strings.Lines(p.stderr.String()) {
		text, ok := strings.CutPrefix(line, "pontoon: ")
		switch {
		case ok:
			messages++
			if !strings.Contains(text, b.message) || strings.HasPrefix(text, "usage:") {
				t.Errorf("%s: the error is %q, want %q in it", p.name, text, b.message)
			}
		case b.code == 2 || !json.Valid([]byte(line)): // the log is JSON here
			t.Errorf("%s: unexpected line %q", p.name, line)
		case strings.Contains(line, "stacktrace") || strings.Contains(line, "goroutine "):
			t.Errorf("%s: logs a stack trace: %.300s", p.name, line)
		}
	}
	if messages != 1 {
		t.Errorf("%s: %d lines for the operator, want 1:\n%s", p.name, messages, p.stderr.String())
	}
	if out := p.stdout.String(); out != "" {
		t.Errorf("%s: writes %q to its standard output", p.name, out)
	}
}

func TestProcessBadStarts(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	used := taken.Addr().(*net.TCPAddr).Port
	ports := freePorts(t, 2)
	port, peer := strconv.Itoa(ports[0]), fmt.Sprintf("http://127.0.0.1:%d", ports[1])
	usedAddr := fmt.Sprintf("127.0.0.1:%d", used)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		badStart
		env  []string
		args []string
	}{
		{"client port in use", badStart{1, "with --port"}, nil,
			[]string{"--cluster", peer, "--port", strconv.Itoa(used)}},
		{"client address in use", badStart{1, "with --listen-client"}, nil,
			[]string{"--cluster", peer, "--listen-client", usedAddr}},
		{"debug address in use", badStart{1, "with --listen-debug"}, nil,
			[]string{"--cluster", peer, "--port", port, "--listen-debug", usedAddr}},
		{"peer port in use", badStart{1, usedAddr}, nil, []string{"--cluster", "http://" + usedAddr, "--port", port}},
		{"no member to join", badStart{2, "--join requires"}, nil, []string{"--cluster", peer, "--port", port, "--join"}},
		{"data directory is a file", badStart{1, "--data-dir"}, nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file"}},
		{"data directory inside a file", badStart{1, "--data-dir"}, nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file/data"}},
		{"no URL", badStart{2, "cluster"}, nil, []string{"--cluster", "127.0.0.1:12379"}},
		{"URL without port", badStart{2, "host:port"}, nil, []string{"--cluster", "http://127.0.0.1"}},
		{"https URL without a secret", badStart{2, "--secret-file"}, nil, []string{"--cluster", "https://127.0.0.1:1"}},
		{"duplicate URL", badStart{2, "duplicate"}, nil, []string{"--cluster", peer + "," + peer}},
		{"empty cluster", badStart{2, "cluster"}, nil, []string{"--cluster", ""}},
		{"id outside the list", badStart{2, "--id 4 is not in --cluster"}, nil, []string{"--id", "4", "--cluster", peer}},
		{"id 0", badStart{2, "--id"}, nil, []string{"--id", "0", "--cluster", peer}},
		{"unknown flag", badStart{2, "no-such-flag"}, nil, []string{"--no-such-flag"}},
		{"unexpected argument", badStart{2, `"serve"`}, nil, []string{"--port", port, "serve"}},
		{"flag without value", badStart{2, "port"}, nil, []string{"--port"}},
		{"bad variable", badStart{2, "PONTOON_PORT"}, []string{"PONTOON_PORT=many"}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) { tt.check(t, launch(t, dir, tt.env, tt.args...)) })
	}

	t.Run("one of three members", func(t *testing.T) {
		s := newCluster(t, 3, 3)
		first := s.spawn(1)
		waitFor(t, "node 1 to respond", func() bool {
			a, err := first.try(http.MethodGet, "/livez", "")
			return err == nil && a.status == http.StatusOK
		})
		waitFor(t, "node 1 to return which members it is waiting for", func() bool {
			return strings.Contains(first.want(http.StatusServiceUnavailable, http.MethodGet, "/my-key", "").body, s.peers[2])
		})
		first.stop()
		s.start(1, 2, 3)
		s.killAll()
		startWithData := func(clusterFlag string, flags ...string) *process {
			return launch(t, s.dir, nil, append(flags, "--cluster", clusterFlag, "--port", port, "--data-dir", s.data(1))...)
		}
		foreign := strings.Join(append([]string{s.peers[0]}, s.peers[3:5]...), ",")
		badStart{1, "--cluster"}.check(t, startWithData(foreign))
		badStart{1, "belongs to member 1"}.check(t, startWithData(s.clusterFlag(), "--id", "2"))
		moved := strings.Join(append([]string{s.peers[5]}, s.peers[1:3]...), ",")
		badStart{1, "but at " + s.peers[5] + " in --cluster"}.check(t, startWithData(moved))
	})
	t.Run("a member with data", func(t *testing.T) {
		s := newCluster(t, 1, 1)
		s.start(1)
		for i := range 20 {
			s.nodes[1].put(fmt.Sprintf("key-%d", i), strings.Repeat("value of ", 100))
		}
		holder := fmt.Sprintf("process %d (member 1)", s.nodes[1].cmd.Process.Pid)
		second := launch(t, s.dir, nil, "--cluster", s.peers[1], "--port", port, "--data-dir", s.data(1))
		badStart{1, holder}.check(t, second)
		s.nodes[1].get("key-7", strings.Repeat("value of ", 100)) // the first process is not affected
		s.nodes[1].stop()

		snaps := filepath.Join(s.data(1), "snap")
		if err := os.Rename(snaps, snaps+".away"); err != nil {
			t.Fatal(err)
		}
		badStart{1, "no usable snapshot"}.check(t, s.spawn(1))
		if err := errors.Join(os.RemoveAll(snaps), os.Rename(snaps+".away", snaps)); err != nil {
			t.Fatal(err)
		}

		repair := damageLog(t, s.data(1))
		badStart{1, "is damaged"}.check(t, s.spawn(1))
		badStart{1, "is damaged"}.check(t, s.spawn(1)) // the first attempt changed nothing
		repair()
		s.start(1)
		s.nodes[1].get("key-7", strings.Repeat("value of ", 100))
	})
}

// A member can start after a crash while it created its data directory, or while it waited for its first snapshot.
func TestProcessKillAtStart(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 1)
	for i := range 15 {
		p := s.spawn(1)
		<-time.After(time.Duration(2*i) * time.Millisecond) // a little later each time
		p.crash()
	}
	s.start(1)
	s.nodes[1].put("my-key", "hello")
	s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/2", s.peers[1])
	s.listed = 2
	for i := range 15 {
		p := s.spawn(2, "--join")
		<-time.After(time.Duration(5*i) * time.Millisecond)
		p.crash()
	}
	s.spawn(2, "--join").ready()
	s.nodes[2].get("my-key", "hello")
}

// A node can be stopped while it waits to be accepted by the cluster.
func TestProcessStopWhileJoining(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 1)
	s.start(1)
	s.listed = 2
	p := s.spawn(2, "--join")
	waitFor(t, "node 2 to wait", func() bool { return strings.Contains(p.stderr.String(), "waiting for a cluster") })
	p.signal(syscall.SIGTERM)
	if code := p.wait(); code != 0 {
		t.Errorf("exit code %d, want 0", code)
	}
	if out := p.stderr.String(); strings.Contains(out, "gave up after") {
		t.Errorf("the node was stopped, but logs a timeout:\n%s", out)
	}
}

// The process sets the percentage for garbage collection itself, unless GOGC is set.
func TestProcessGC(t *testing.T) {
	percent := func(p *process) string {
		for line := range strings.Lines(p.want(http.StatusOK, http.MethodGet, "/metrics", "").body) {
			if v, ok := strings.CutPrefix(line, "go_gc_gogc_percent "); ok {
				return strings.TrimSpace(v)
			}
		}
		return "no go_gc_gogc_percent"
	}
	t.Setenv("GOGC", "")
	s := newCluster(t, 1, 0)
	s.start(1)
	if got := percent(s.nodes[1]); got == "100" {
		t.Error("the process uses Go's default percentage")
	}
	t.Setenv("GOGC", "77")
	s = newCluster(t, 1, 0)
	s.start(1)
	if got := percent(s.nodes[1]); got != "77" {
		t.Errorf("with GOGC=77, the percentage is %s", got)
	}
}
