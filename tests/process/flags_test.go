//go:build long

package process

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// Each flag has a distinct value here, so the member behaves differently if one is ignored or mistaken for another.
func TestFlagsTakeEffect(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	s.Env = []string{"GOMEMLIMIT=200MiB"}
	p := s.Spawn(1, "--id=7", "--cluster=7="+s.Peer(1), "--allowed-hosts=kv.example", "--max-value-bytes=777",
		"--request-timeout=300ms", "--max-request-timeout=41s", "--max-in-flight=2", "--max-connections=5",
		"--backup-dir=backups", "--backup-every=1s", "--backup-keep=1", "--snapshot-entries=1")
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

	poll.Until(t, "a snapshot", func() bool {
		return p.Status().SnapshotIndex > 1
	})
	cluster := p.Status().ClusterID
	poll.Until(t, "a later backup to replace the second one", func() bool {
		files, _ := filepath.Glob(filepath.Join(s.Dir, "backups", "*-"+cluster+"-7.ndjson")) // the pattern is valid
		// The first backup of the day is kept too.
		return len(files) == 2 && !strings.Contains(files[1], "backup-00000002-")
	})
	if got := p.Metric("pontoon_max_data_bytes"); got != 80<<20 {
		t.Errorf("the data is limited to %v bytes, want 40%% of the memory", got)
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

	for _, arg := range []string{"--help", "-h", "help"} {
		help := harness.Launch(t, t.TempDir(), nil, arg)
		if code := help.Wait(); code != 0 || help.Stderr() != "" {
			t.Errorf("%s: exit code %d, stderr %q", arg, code, help.Stderr())
		}
		got := harness.Submatches(`(?m)^ {6}--([a-z-]+)`, help.Stdout())
		if want := []string{"id", "cluster", "port", "join"}; !slices.Equal(got, want) {
			t.Errorf("%s lists the flags %q, want %q", arg, got, want)
		}
	}
	v := harness.Launch(t, t.TempDir(), nil, "version")
	if code := v.Wait(); code != 0 || !strings.HasPrefix(v.Stdout(), "pontoon "+version+" ") {
		t.Errorf("version: exit code %d, %q", code, v.Stdout())
	}
}
