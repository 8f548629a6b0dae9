//go:build long && unix

package process

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// s3Proxy forwards connections to an S3 server. While fault is set, it can change what a client sends, and ends the
// connection by returning false.
type s3Proxy struct {
	fault atomic.Pointer[func(sent []byte) bool]
	env   []string // for a process that uses the proxy
}

func startS3Proxy(t *testing.T) *s3Proxy {
	address := "127.0.0.1:" + harness.FreePort(t)
	harness.SpawnMinio(t, address).WaitForStatus(http.StatusOK, http.MethodGet, harness.MinioReady, "")
	l, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	t.Cleanup(func() { l.Close() })
	p := &s3Proxy{env: []string{"AWS_ENDPOINT_URL=http://" + l.Addr().String(), "AWS_REGION=us-east-1",
		"AWS_ACCESS_KEY_ID=my-access-key", "AWS_SECRET_ACCESS_KEY=my-secret-key"}}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go p.forward(c, address)
		}
	}()
	return p
}

func (p *s3Proxy) forward(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return // the client sees the failure
	}
	defer server.Close()
	go func() { _, _ = io.Copy(client, server); client.Close() }()
	for b := make([]byte, 32<<10); err == nil; {
		n, rerr := client.Read(b)
		if rerr != nil {
			return
		}
		if fault := p.fault.Load(); fault != nil && !(*fault)(b[:n]) {
			return
		}
		_, err = server.Write(b[:n])
	}
}

// While the bucket is failing, the only backup is kept, and clients notice nothing. Afterwards, backups continue.
func TestBucketFaults(t *testing.T) {
	t.Parallel()
	isPut := func(b []byte) bool { return bytes.HasPrefix(b, []byte("PUT ")) }
	inBody := func(b []byte) int { return bytes.Index(b, []byte("xxxxxxxx")) }
	for name, fault := range map[string]func(t *testing.T, sent []byte) bool{
		"wrong credentials":  nil,
		"interrupted upload": func(_ *testing.T, b []byte) bool { return inBody(b) < 0 || isPut(b) },
		"failed check": func(_ *testing.T, b []byte) bool {
			return !bytes.HasPrefix(b, []byte("GET /my-backups/p/pontoon-backup-"))
		},
		"hanging endpoint": func(t *testing.T, b []byte) bool {
			if isPut(b) {
				<-t.Context().Done()
			}
			return true
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			proxy := startS3Proxy(t)
			s := harness.NewCluster(t, 1, "--backup-dir=s3://my-backups/p", "--backup-every=1s", "--backup-keep=1")
			verify := func() string {
				out, err := harness.Command(s.Dir, proxy.env, s.Binary, "verify", "s3://my-backups/p").CombinedOutput()
				if err != nil || bytes.Contains(out, []byte("skipped")) {
					t.Fatalf("verify: %v: %s", err, out)
				}
				return string(out)
			}
			s.Env = proxy.env
			s.Start(1)
			s.Procs[1].Put("large", strings.Repeat("x", 500_000))
			s.Procs[1].WaitForLog("backup written")
			s.Procs[1].Stop()
			verify()

			if fault != nil {
				f := func(b []byte) bool { return fault(t, b) }
				proxy.fault.Store(&f)
			} else {
				s.Env = append(slices.Clone(proxy.env), "AWS_SECRET_ACCESS_KEY=wrong")
			}
			s.Start(1)
			p, load := s.Procs[1], s.Load(1)
			poll.Within(t, time.Minute+poll.Timeout, "a failure", func() bool { return p.Logged("backup failed") })
			load.WaitForWrites(20)
			load.CheckNoFailures("while backups fail")
			if p.Logged("backup written") || p.Metric("pontoon_backup_failures_total") == 0 {
				t.Error("a failed backup was counted as complete")
			}
			p.Stop() // during another attempt
			proxy.fault.Store(nil)
			verify()

			s.Env = proxy.env
			s.Start(1)
			s.Procs[1].WaitForLog("backup written")
			s.Procs[1].Stop()
			if out := verify(); strings.Contains(out, "complete: 1 key ") {
				t.Errorf("the newest backup lacks the later writes: %s", out)
			}
		})
	}
}

// A restarted member counts an object only if it matches its checksum. The commands accept single objects, too.
func TestBucketAfterRestart(t *testing.T) {
	t.Parallel()
	proxy := startS3Proxy(t)
	s := harness.NewCluster(t, 1, "--backup-dir=s3://my-backups/p")
	s.Env = proxy.env
	pontoon := func(args ...string) string {
		cmd := harness.Command(s.Dir, append(proxy.env, "PONTOON_ENDPOINTS="+s.ClientURL(1)), s.Binary, args...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("the command %q failed: %v: %s", args, err, out)
		}
		return string(out)
	}
	restart := func() *harness.Process {
		s.Procs[1].Stop()
		s.Start(1)
		poll.Within(t, time.Minute+poll.Timeout, "a backup", func() bool {
			return s.Procs[1].Metric("pontoon_backup_timestamp_seconds") > 0
		})
		return s.Procs[1]
	}
	s.Start(1)
	s.Procs[1].Put("k", "v")
	restart()
	if restart().Logged("backup written") {
		t.Error("a restart caused another backup")
	}

	name := harness.Submatches(`using (\S+)`, pontoon("verify", "s3://my-backups/p/"))[0]
	c, err := minio.New(strings.TrimPrefix(proxy.env[0], "AWS_ENDPOINT_URL=http://"),
		&minio.Options{Creds: credentials.NewStaticV4("my-access-key", "my-secret-key", "")})
	harness.Must(t, err)
	_, err = c.PutObject(t.Context(), "my-backups", strings.TrimPrefix(name, "s3://my-backups/"), strings.NewReader("x"), 1,
		minio.PutObjectOptions{})
	harness.Must(t, err)
	restart().WaitForLog("backup written")

	pontoon("backup", "s3://my-backups/single")
	pontoon("del", "k")
	pontoon("restore", "s3://my-backups/single", "--yes")
	s.Procs[1].Get("k", "v")
}
