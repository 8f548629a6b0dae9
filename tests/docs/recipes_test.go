//go:build long

package docs

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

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
