//go:build long

package docs

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// The deploy in the README copies every byte from one prefix to another, and deletes the other keys.
func TestReadmeDeploy(t *testing.T) {
	t.Parallel()
	script := harness.Submatches("(?ms)^(pontoon export .*?)^```", harness.ReadFile(t, "../../README.md"))[0]
	s := harness.StartCluster(t, 1)
	member := s.Procs[1]
	for _, v := range harness.AwkwardValues {
		member.Put("staging/"+v.Name, v.Bytes)
	}
	member.Put("prod/obsolete", "x")

	env := []string{"PONTOON_ENDPOINTS=" + member.URL, "PATH=" + filepath.Dir(s.Binary) + ":" + os.Getenv("PATH")}
	dir := t.TempDir()
	review, deploy, _ := strings.Cut(script, "pontoon apply")
	p := harness.Run(t, harness.Command(dir, env, "sh", "-c", review))
	p.WantExit(4)
	guard := harness.Submatches(`(--if-revision \S+)\n$`, p.Stdout())[0]
	deploy = regexp.MustCompile(`--if-revision \S+`).ReplaceAllString(deploy, guard)
	harness.Run(t, harness.Command(dir, env, "sh", "-c", "pontoon apply"+deploy)).WantExit(0)
	for _, v := range harness.AwkwardValues {
		member.WantValue("prod/", v)
	}
	member.Want(http.StatusNotFound, http.MethodGet, "/prod/obsolete", "")
}

// The copy has every key and byte, even in a checkout whose rules would ignore or convert them as files.
func TestCopyRecipe(t *testing.T) {
	t.Parallel()
	script := harness.Submatches("(?s)## Copy a folder.*?```sh\n(.*?)```", harness.ReadFile(t, "../../docs/reference/import-export.md"))[0]
	s := harness.StartCluster(t, 1)
	member := s.Procs[1]
	member.Put("config/port", "9090")
	for _, v := range harness.AwkwardValues {
		member.Put("config/"+v.Name, v.Bytes)
		member.Put("dev/"+v.Name, "old")
	}

	env := []string{"PONTOON_ENDPOINTS=" + member.URL, "PATH=" + filepath.Dir(s.Binary) + ":" + os.Getenv("PATH")}
	const checkout = "git init -q; echo '* text' >.gitattributes; echo port >.gitignore\n"
	harness.Run(t, harness.Command(t.TempDir(), env, "sh", "-ec", checkout+script)).WantExit(0)
	for _, v := range harness.AwkwardValues {
		member.WantValue("dev/", v)
	}
}

// The fenced write for JavaScript succeeds while the lock is held.
func TestFencedWriteInJavaScript(t *testing.T) {
	t.Parallel()
	harness.Need(t, "node")
	member := harness.StartCluster(t, 1).Procs[1]
	dir := t.TempDir()
	harness.WriteFile(t, dir, "pontoon.mjs", harness.ReadFile(t, "../../examples/pontoon.mjs"))
	harness.WriteFile(t, dir, "job.mjs", "import {lock, txn} from './pontoon.mjs'\n"+codeBlock(t, "reference/clients", "mjs"))
	harness.Run(t, harness.Command(dir, []string{"PONTOON_ENDPOINTS=" + member.URL}, "node", "job.mjs")).WantExit(0)
	member.Get("job/state", "done")
}

// The shell job queue runs a job exactly once even if the job reuses a locked job's key.
func TestQueueRecipe(t *testing.T) {
	t.Parallel()
	harness.Need(t, "jq")
	work := harness.Submatches(`(?ms)^(work\(\) \{.*?^\}\n)`, harness.ReadFile(t, "../../docs/reference/recipes.md"))[0]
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
	harness.Need(t, "etcd", "etcdctl")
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
	put("app/lock", "held", clientv3.WithLease(lease.ID))

	s := harness.StartCluster(t, 1)
	member := s.Procs[1]
	recipe := harness.Submatches("(?ms)^(etcdctl get .*?)^```", harness.ReadFile(t, "../../docs/reference/import-export.md"))[0]
	env := []string{
		"ETCDCTL_ENDPOINTS=" + url,
		"NO_PROXY=*",
		"PONTOON_ENDPOINTS=" + member.URL,
		"PATH=" + filepath.Dir(s.Binary) + ":" + os.Getenv("PATH"),
	}
	importKeys := func() *harness.Process {
		return harness.Run(t, harness.Command(dir, env, "sh", "-c", recipe))
	}
	importKeys().WantExit(0)
	for _, v := range harness.AwkwardValues {
		member.WantValue("app/", v)
	}
	member.Want(http.StatusNotFound, http.MethodGet, "/app/lock", "")

	put("app/"+strings.Repeat("k", 5000), "the key is too long")
	importKeys().WantExit(1)
}
