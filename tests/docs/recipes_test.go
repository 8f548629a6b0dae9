//go:build long

package docs

import (
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// The recipe for Git keeps every byte, can be repeated, and changes nothing if it cannot read the files. It reads no
// files outside the directory.
func TestGitRecipe(t *testing.T) {
	t.Parallel()
	page := harness.ReadFile(t, "../../docs/recipes.md")
	pack := harness.Submatches(`(?ms)^(pack\(\) \{.*?^\}\n)`, page)[0]
	restore := harness.Submatches(`(?m)^(pontoon restore settings.*--yes)`, page)[0]
	s := harness.StartCluster(t, 1)
	env := []string{"PONTOON_ENDPOINTS=" + s.Procs[1].URL, "PATH=" + filepath.Dir(s.Binary) + ":" + os.Getenv("PATH")}
	work, err := filepath.EvalSymlinks(t.TempDir())
	harness.Must(t, err)
	for _, dir := range []string{"settings", "empty", "unreadable", "links", "lines/a\n..", "private/keys"} {
		harness.Must(t, os.MkdirAll(filepath.Join(work, dir), 0o700))
	}
	for _, v := range harness.AwkwardValues {
		harness.WriteFile(t, work, "settings/"+v.Name, v.Bytes)
	}
	for _, file := range []string{"unreadable/a", "token", "private/keys/token", "lines/a", "lines/a\n../token"} {
		harness.WriteFile(t, work, file, "secret")
	}
	harness.Must(t, os.Symlink("../token", filepath.Join(work, "links/token")))
	harness.Must(t, os.Symlink("private", filepath.Join(work, "link")))
	socket, err := net.Listen("unix", filepath.Join(work, "unreadable/b")) // not even root can open it
	harness.Must(t, err)
	defer socket.Close()

	for _, dir := range []string{
		"settings", "./settings/", work + "/settings", "empty", "unreadable", "missing",
		"links", "link", "link/.", "link/keys", "lines",
	} {
		script := pack + `pack "$0" > settings.ndjson; ` + restore
		code := harness.Run(t, harness.Command(work, env, "sh", "-c", script, dir)).Wait()
		if want := filepath.Base(dir) == "settings"; (code == 0) != want {
			t.Errorf("with the directory %s, the exit code is %d; want success: %t", dir, code, want)
		}
		for _, v := range harness.AwkwardValues {
			s.Procs[1].WantValue("settings/", v)
		}
	}
}

// The shell job queue runs a job exactly once even if the job reuses a locked job's key.
func TestQueueRecipe(t *testing.T) {
	t.Parallel()
	harness.Need(t, "jq")
	work := harness.Submatches(`(?ms)^(work\(\) \{.*?^\}\n)`, harness.ReadFile(t, "../../docs/recipes.md"))[0]
	for _, test := range []struct {
		name   string
		others *strings.Replacer // inserts the commands of other clients into the worker's first run
		want   string
	}{
		{
			name:   "the old job is running",
			others: strings.NewReplacer(`echo "sending`, `pontoon put "$0" new; echo "sending`),
			want:   "sending mail old\nsending mail new\n",
		},
		{
			name: "another worker has finished the old job",
			others: strings.NewReplacer(
				`REVISION=`, `pontoon del "$0"; REVISION=`,
				`.mod_revision)`, `.mod_revision); pontoon put "$0" new`),
			want: "sending mail new\n",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := harness.StartCluster(t, 1)
			member := s.Procs[1]
			member.Put("queue/a b", "old")

			env := []string{"PONTOON_ENDPOINTS=" + member.URL, "PATH=" + filepath.Dir(s.Binary) + ":" + os.Getenv("PATH")}
			script := test.others.Replace(work) + "work\n" + work + "work; work"
			p := harness.Run(t, harness.Command(t.TempDir(), env, "sh", "-c", script))
			p.WantExit(0)
			if got := p.Stdout(); got != test.want {
				t.Errorf("three runs of the worker printed %q, want %q", got, test.want)
			}
		})
	}
}

// The import from etcd keeps every byte, skips locks, and fails if the member rejects the keys.
func TestImportRecipe(t *testing.T) {
	t.Parallel()
	harness.Need(t, "etcd", "etcdctl", "jq", "curl")
	dir := t.TempDir()
	url := "http://127.0.0.1:" + harness.FreePort(t)
	harness.Run(t, harness.Command(dir, nil, "etcd", "--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", "http://127.0.0.1:"+harness.FreePort(t)))
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	harness.Must(t, err)
	defer etcd.Close()
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	put := func(key, value string, options ...clientv3.OpOption) {
		_, err := etcd.Put(ctx, key, value, options...)
		harness.Must(t, err)
	}
	for _, v := range harness.AwkwardValues {
		put("app/"+v.Name, v.Bytes)
	}
	lease, err := etcd.Grant(ctx, 3600)
	harness.Must(t, err)
	put("lock", "held", clientv3.WithLease(lease.ID))

	member := harness.StartCluster(t, 1).Procs[1]
	recipe := harness.Submatches("(?ms)^(etcdctl get .*?)^```", harness.ReadFile(t, "../../docs/recipes.md"))[0]
	recipe = strings.Replace(recipe, "http://127.0.0.1:12380", member.URL, 1)
	importKeys := func() *harness.Process {
		return harness.Run(t, harness.Command(dir, []string{"ETCDCTL_ENDPOINTS=" + url, "NO_PROXY=*"}, "sh", "-c", recipe))
	}
	importKeys().WantExit(0)
	for _, v := range harness.AwkwardValues {
		member.WantValue("app/", v)
	}
	member.Want(http.StatusNotFound, http.MethodGet, "/lock", "")

	put(strings.Repeat("k", 5000), "the key is too long")
	importKeys().WantExit(22) // curl's code for an error response
}
