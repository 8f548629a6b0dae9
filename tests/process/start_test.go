package process

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

func TestProcessFlags(t *testing.T) {
	t.Parallel()
	port, peer, unused := harness.FreePort(t), "http://"+pontoontest.FreeAddress(t), harness.FreePort(t)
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
			dir := t.TempDir()
			p := harness.Launch(t, dir, tt.env, tt.args...)
			p.URL = "http://127.0.0.1:" + port
			p.WaitReady()
			p.Put("my-key", tt.name)
			p.Get("my-key", tt.name)
			st := p.Status()
			version = st.Version
			if c, err := net.Dial("tcp", "127.0.0.1:"+unused); err == nil {
				c.Close()
				t.Error("the port in PONTOON_PORT is open, too")
			}
			if _, err := os.Stat(filepath.Join(dir, "elsewhere", "LOCK")); tt.name == "environment" && (st.ID != 7 || err != nil) {
				t.Errorf("ID %d, want 7; its data: %v", st.ID, err)
			}
			p.Stop()
		})
	}

	flags := harness.FlagsOf(t)
	for _, args := range [][]string{{"--help"}, {"-h"}, {"help", "flags"}} {
		help := harness.Launch(t, t.TempDir(), nil, args...)
		if code := help.Wait(); code != 0 || help.Stderr() != "" {
			t.Errorf("%v: exit code %d, stderr %q", args, code, help.Stderr())
		}
		for name := range flags {
			if !strings.Contains(help.Stdout(), " --"+name+" ") {
				t.Errorf("%v does not list --%s", args, name)
			}
		}
	}
	v := harness.Launch(t, t.TempDir(), nil, "version")
	if code := v.Wait(); code != 0 || !strings.HasPrefix(v.Stdout(), "pontoon "+version+" ") {
		t.Errorf("version: exit code %d, %q", code, v.Stdout())
	}
}

func TestProcessBadStarts(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	defer taken.Close()
	port, peer, usedAddr := harness.FreePort(t), "http://"+pontoontest.FreeAddress(t), taken.Addr().String()
	dir := t.TempDir()
	harness.Must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	for _, tt := range []struct {
		name    string
		code    int
		message string
		env     []string
		args    []string
	}{
		{"client port in use", 1, "with --port", nil,
			[]string{"--cluster", peer, "--port", harness.Port(usedAddr)}},
		{"client address in use", 1, "with --listen-client", nil,
			[]string{"--cluster", peer, "--listen-client", usedAddr}},
		{"debug address in use", 1, "with --listen-debug", nil,
			[]string{"--cluster", peer, "--port", port, "--listen-debug", usedAddr}},
		{"peer port in use", 1, usedAddr, nil, []string{"--cluster", "http://" + usedAddr, "--port", port}},
		{"no member to join", 2, "--join requires", nil, []string{"--cluster", peer, "--port", port, "--join"}},
		{"data directory is a file", 1, "--data-dir", nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file"}},
		{"data directory inside a file", 1, "--data-dir", nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file/data"}},
		{"no URL", 2, "cluster", nil, []string{"--cluster", "127.0.0.1:12379"}},
		{"URL without port", 2, "host:port", nil, []string{"--cluster", "http://127.0.0.1"}},
		{"https URL without a secret", 2, "--secret-file", nil, []string{"--cluster", "https://127.0.0.1:1"}},
		{"duplicate URL", 2, "duplicate", nil, []string{"--cluster", peer + "," + peer}},
		{"empty cluster", 2, "cluster", nil, []string{"--cluster", ""}},
		{"id outside the list", 2, "--id 4 is not in --cluster", nil, []string{"--id", "4", "--cluster", peer}},
		{"id 0", 2, "--id", nil, []string{"--id", "0", "--cluster", peer}},
		{"unknown flag", 2, "no-such-flag", nil, []string{"--no-such-flag"}},
		{"unexpected argument", 2, `"serve"`, nil, []string{"--port", port, "serve"}},
		{"flag without value", 2, "port", nil, []string{"--port"}},
		{"bad variable", 2, "PONTOON_PORT", []string{"PONTOON_PORT=many"}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) { harness.Launch(t, dir, tt.env, tt.args...).WantFailure(tt.code, tt.message) })
	}

	t.Run("one of three members", func(t *testing.T) {
		s := harness.NewCluster(t, 3)
		first := s.Spawn(1)
		first.WaitForStatus(http.StatusOK, http.MethodGet, "/livez", "")
		poll.Until(t, "member 1 to return which members it is waiting for", func() bool {
			return strings.Contains(first.Want(http.StatusServiceUnavailable, http.MethodGet, "/my-key", "").Body, s.Peer(3))
		})
		first.Stop()
		s.Start(1, 2, 3)
		s.KillAll()
		startWithData := func(clusterFlag string, flags ...string) *harness.Process {
			return harness.Launch(t, s.Dir, nil, append(flags, "--cluster", clusterFlag, "--port", port, "--data-dir", s.DataDir(1))...)
		}
		foreign := s.Peer(1) + "," + s.Peer(4) + "," + s.Peer(5)
		startWithData(foreign).WantFailure(1, "--cluster")
		startWithData(s.ClusterFlag(), "--id", "2").WantFailure(1, "belongs to member 1")
		moved := s.Peer(6) + "," + s.Peer(2) + "," + s.Peer(3)
		startWithData(moved).WantFailure(1, "but at "+s.Peer(6)+" in --cluster")
	})
	t.Run("a member with data", func(t *testing.T) {
		s := harness.StartCluster(t, 1)
		for i := range 20 {
			s.Procs[1].Put(fmt.Sprintf("key-%d", i), strings.Repeat("value of ", 100))
		}
		holder := fmt.Sprintf("process %d (member 1)", s.Procs[1].PID())
		second := harness.Launch(t, s.Dir, nil, "--cluster", s.Peer(2), "--port", port, "--data-dir", s.DataDir(1))
		second.WantFailure(1, holder)
		s.Procs[1].Get("key-7", strings.Repeat("value of ", 100)) // the first process is not affected
		s.Procs[1].Stop()

		snaps := filepath.Join(s.DataDir(1), "snap")
		harness.Must(t, os.Rename(snaps, snaps+".away"))
		s.Spawn(1).WantFailure(1, "no usable snapshot")
		harness.Must(t, errors.Join(os.RemoveAll(snaps), os.Rename(snaps+".away", snaps)))

		repair := damageLog(t, s.DataDir(1))
		s.Spawn(1).WantFailure(1, "is damaged")
		s.Spawn(1).WantFailure(1, "is damaged") // the first attempt changed nothing
		repair()
		s.Start(1)
		s.Procs[1].Get("key-7", strings.Repeat("value of ", 100))
	})
}

// A member can start after a crash while it created its data directory, or while it waited for its first snapshot.
func TestProcessKillAtStart(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	for i := range 15 {
		p := s.Spawn(1)
		<-time.After(time.Duration(2*i) * time.Millisecond) // a little later each time
		p.Kill()
	}
	s.Start(1)
	s.Procs[1].Put("my-key", "hello")
	s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/2", s.Peer(2))
	s.Listed = 2
	for i := range 15 {
		p := s.Spawn(2, "--join")
		<-time.After(time.Duration(5*i) * time.Millisecond)
		p.Kill()
	}
	s.Spawn(2, "--join").WaitReady()
	s.Procs[2].Get("my-key", "hello")
}

// A member can be stopped while it waits to be accepted by the cluster.
func TestProcessStopWhileJoining(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Listed = 2
	p := s.Spawn(2, "--join")
	p.WaitForLog("waiting for a cluster")
	p.Stop()
	if p.Logged("gave up after") {
		t.Error("the member was stopped, but logs a timeout")
	}
}

// Each flag has a distinct value here, so the member behaves differently if one is ignored or mistaken for another.
func TestFlagsTakeEffect(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	s.Env = []string{"GOMEMLIMIT=200MiB"}
	p := s.Spawn(1, "--id=7", "--cluster=7="+s.Peer(1), "--allowed-hosts=kv.example", "--max-value-bytes=777",
		"--request-timeout=300ms", "--max-request-timeout=41s", "--max-in-flight=2", "--max-connections=5",
		"--backup-dir=backups", "--backup-every=1s", "--backup-keep=1", "--snapshot-entries=1", "--keep-snapshots=4")
	p.WaitReady()
	p.Want(204, "PUT", "/"+strings.Repeat("k", 4096)+"?timeout=41s", strings.Repeat("v", 777))
	p.Want(414, "PUT", "/"+strings.Repeat("k", 4097), "")
	p.Want(413, "PUT", "/k", strings.Repeat("v", 778))
	p.Want(400, "PUT", "/k?timeout=42s", "")
	p.Want(200, "POST", "/v1/txn?timeout=41s", `{"then":[{"get":{"key":"k"}}]}`+strings.Repeat(" ", 4<<20-30))
	for host, status := range map[string]int{"kv.example": 200, "other.example": 421, "printer.local": 421} {
		p.Want(status, "GET", "/v1/status", "", "Host", host)
	}
	const future = "/v1/kv/k?min_revision=9999999"
	if start := time.Now(); !p.Returns(504, "GET", future, "") || time.Since(start) > 30*time.Second {
		t.Errorf("a read of a future revision does not time out, or only after %v", time.Since(start))
	}
	etcd := &harness.Process{T: t, URL: s.Members[0].EtcdURL}
	if a := etcd.Want(200, "POST", "/v3/maintenance/status", "{}"); !strings.Contains(a.Body, `"member_id":"7"`) {
		t.Errorf("the status in etcd's API: %s", a.Body)
	}

	poll.Until(t, "four snapshots", func() bool {
		p.Put("k?timeout=41s", "")
		files, _ := filepath.Glob(filepath.Join(s.Dir, "pontoon-7", "snap", "*.snap.db")) // the pattern is valid
		return len(files) >= 4
	})
	cluster := p.Status().ClusterID
	poll.Until(t, "a later backup to replace the first one", func() bool {
		files, _ := filepath.Glob(filepath.Join(s.Dir, "backups", "*-"+cluster+"-7.ndjson")) // the pattern is valid
		return len(files) == 1 && !strings.Contains(files[0], "backup-00000001-")
	})
	if got := p.Metric("pontoon_max_data_bytes"); got != 100<<20 {
		t.Errorf("the data is limited to %v bytes, want half of the memory", got)
	}
	for _, name := range []string{"log_sync_seconds_count", "backup_timestamp_seconds", "build_info{.*}"} {
		if p.Metric("pontoon_"+name) == 0 {
			t.Errorf("%s is 0", name)
		}
	}

	refusals := make(chan string, 3)
	ctx, cancel := context.WithCancel(t.Context())
	for range 3 {
		go func() {
			a, _ := p.Send(ctx, "GET", future+"&timeout=41s", "") // an error has no body
			refusals <- a.Body
		}()
	}
	if got := <-refusals; !strings.Contains(got, "too many requests are in flight") {
		t.Errorf("one of three requests that wait: %q", got)
	}
	cancel()
	poll.Until(t, "watches to use up the connections", func() bool {
		go p.Send(t.Context(), "GET", "/v1/watch", "", "Accept", "text/event-stream")
		a, _ := p.Try("GET", "/k", "") // an error has no body
		return strings.Contains(a.Body, "limit of 5 active connections")
	})
}

// The process sets the percentage for garbage collection itself, unless GOGC is set.
func TestProcessGC(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	percent := func(gogc string) float64 {
		s.Env = []string{"GOGC=" + gogc}
		s.Start(1)
		defer s.Kill(1)
		return s.Procs[1].Metric("go_gc_gogc_percent")
	}
	if unset, set := percent(""), percent("77"); unset == 100 || set != 77 {
		t.Errorf("the percentage is %v without GOGC, where Go's default is 100, and %v with GOGC=77", unset, set)
	}
}
