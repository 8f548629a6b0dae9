package tests

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"pontoon/api"
)

// Every command that connects to a cluster works with a member that has a secret.
func TestProcessCommands(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	secret := s.newSecret()
	s.start(1)
	node := s.nodes[1]
	env := []string{
		"PONTOON_SECRET_FILE=" + secret,
		"PONTOON_ENDPOINTS=127.0.0.1:1," + strings.TrimPrefix(node.url, "https://"),
	}
	begin := func(args ...string) *process { return launch(t, s.dir, env, args...) }
	// run checks the exit code, and matches standard output with a regular expression. Standard error must be empty if
	// and only if the command succeeds or the exit code is that of a program which the command ran, 7 in this test.
	run := func(code int, want string, args ...string) string {
		t.Helper()
		p := begin(args...)
		got, out := p.wait(), p.stdout.String()
		matches := regexp.MustCompile("(?s)^(?:" + want + ")$").MatchString(out)
		if got != code || !matches || (code == 0 || code == 7) != (p.stderr.String() == "") {
			t.Errorf("pontoon %q: exit code %d, want %d\n%q\n%s", args, got, code, out, p.stderr.String())
		}
		return out
	}
	self := program(t)

	// This lock is lost as soon as its lease is deleted. Then the command and its child processes are terminated, which
	// the end of this test checks.
	losing := begin("lock", "locks/lost", "--", "sh", "-c", "sleep 60; true")
	admin := node.as(strings.TrimSpace(s.output("token", "--secret-file", secret)))
	waitFor(t, "a lock", func() bool {
		var list api.LeaseList
		a := admin.want(http.StatusOK, http.MethodGet, "/v1/leases", "")
		if err := json.Unmarshal([]byte(a.body), &list); err != nil || len(list.Leases) == 0 {
			return false
		}
		admin.want(http.StatusNoContent, http.MethodDelete, "/v1/leases/"+list.Leases[0].ID, "")
		return true
	})

	run(0, "", "put", "app/a", "\xff\n")
	exact := func() {
		t.Helper()
		if got := run(0, ".*", "get", "app/a"); got != "\xff\n" {
			t.Errorf("app/a is %q", got)
		}
	}
	exact()
	run(0, `\{"key":"app/a","value_b64":"/wo=",.*\}\n`, "get", "app/a", "--json")
	run(4, "", "get", "app/nothing")
	run(4, "", "put", "--create", "app/a", "b")
	run(4, "", "put", "--if-revision", "99", "app/a", "b")
	run(4, "", "put", "--if-revision", "0", "app/a", "b")
	run(4, "", "members", "remove", "99")
	run(4, "", "token", "delete", "nobody")
	run(0, `\{.*"items":\[\],"prefixes":\[\]\}\n`, "ls", "-json", "app/nothing")
	run(2, "", "put", "--ttl", "10ms", "app/a", "b")
	run(0, "", "put", "--ttl", "1h", "app/b", "two")
	run(0, "app/a\napp/b\n", "ls", "app/")
	run(0, `app/a\t"\\xff\\n"\napp/b\ttwo\n`, "ls", "--values", "app/")
	run(0, ` +\d+ +2 +-  app/a\n +\d+ +3 +(1h0m0s|59m\d+s)  app/b\n`, "ls", "-l", "app/")

	watching := begin("watch", "seen/", "--", self, "put", "copy")
	waitFor(t, "a copy of the watched value", func() bool {
		admin.put("seen/x", "this")
		a, err := admin.try(http.MethodGet, "/copy", "")
		return err == nil && a.body == "this"
	})
	watching.signal(syscall.SIGINT)
	if code := watching.wait(); code != 0 {
		t.Errorf("watch: exit code %d after Ctrl-C: %s", code, watching.stderr.String())
	}

	lists := begin("watch", "--list", "app/", "--", "cat")
	waitFor(t, "all keys", func() bool { return strings.HasSuffix(lists.stdout.String(), "app/b\ttwo\n") })
	run(0, "", "put", "app/b", "two") // no change, so the command does not run
	run(0, "", "put", "app/c", "three")
	waitFor(t, "all keys after a change", func() bool {
		return strings.HasSuffix(lists.stdout.String(), "app/b\ttwo\napp/c\tthree\n")
	})
	if n := strings.Count(lists.stdout.String(), "app/b"); n != 2 {
		t.Errorf("watch --list has run the command %d times, want 2:\n%s", n, lists.stdout.String())
	}
	run(0, "", "del", "app/c")
	lists.signal(syscall.SIGINT)
	if code := lists.wait(); code != 0 {
		t.Errorf("watch --list: exit code %d after Ctrl-C: %s", code, lists.stderr.String())
	}

	increment := []string{"update", "counter", "--", "sh", "-c", "read n; printf $((n + 1))"}
	var all []*process
	for range 4 {
		all = append(all, begin(increment...))
	}
	for _, p := range all {
		p.wait()
	}
	run(0, "4", "get", "counter")
	run(7, "", "update", "counter", "--", "sh", "-c", "echo no; exit 7")
	run(0, "4", "get", "counter")

	run(0, `ID +ROLE .*\n1 +leader +\d+ +\d+ +0 +\d+ +\S+ +2 +-\n`, "status")
	run(0, `ID +ROLE .*\n1 +leader +https://\S+ +https://\S+\n`, "members")
	run(0, `1 https://\S+\n`, "leader")
	run(4, "", "members", "promote", "7")

	run(7, `[1-9]\d*\n`, "lock", "locks/a", "--", "sh", "-c", "echo $PONTOON_FENCE; exit 7")
	run(4, "", "lock", "locks/a", "--", self, "lock", "--try", "locks/a", "--", "true")
	run(4, "", "get", "locks/a")
	run(0, "", "lock", "locks/a", "--", self, "put", "--under", "locks/a", "fenced", "yes")
	run(4, "", "lock", "locks/a", "--", self, "put", "--under", "locks/b", "fenced", "no")
	run(0, "yes", "get", "fenced")
	run(2, "", "put", "--under", "locks/a", "fenced", "no")
	for name, signal := range map[string]syscall.Signal{"TERM": syscall.SIGTERM, "INT": syscall.SIGINT} {
		script := `trap '"$0" get locks/a; exit 3' ` + name + `; echo begun; while :; do sleep 0.01; done`
		stopped := begin("lock", "locks/a", "--", "sh", "-c", script, self)
		waitFor(t, "a command under a lock", func() bool { return strings.Contains(stopped.stdout.String(), "begun") })
		stopped.signal(signal)
		if code := stopped.wait(); code != 3 || !strings.Contains(stopped.stdout.String(), "process") {
			t.Errorf("pontoon lock did not wait until its command had exited: exit code %d after SIG%s: %s%s",
				code, name, stopped.stdout.String(), stopped.stderr.String())
		}
	}
	if runtime.GOOS == "linux" {
		killed := begin("lock", "locks/killed", "--", "sh", "-c", "echo begun; exec sleep 90")
		waitFor(t, "a command under a lock", func() bool { return killed.stdout.String() != "" })
		killed.signal(syscall.SIGKILL)
		killed.wait() // until all processes that inherited its standard output have exited
	}
	run(0, "up", "register", "hosts/a", "up", "--", "sh", "-c", `until "$0" get hosts/a 2> errors; do :; done`, self)
	run(4, "", "get", "hosts/a")

	run(0, `\d+ keys at revision \d+\n`, "backup", "all.ndjson")
	backup, err := os.ReadFile(filepath.Join(s.dir, "all.ndjson"))
	if err != nil {
		t.Fatal(err)
	}
	run(0, regexp.QuoteMeta(string(backup[:20]))+".*", "backup", "-")
	run(0, `complete: \d+ keys at revision \d+\n`, "verify", "all.ndjson")
	run(0, "", "del", "app/a")
	run(4, "", "del", "app/a")
	run(0, "", "del", "--prefix", "app/")
	run(0, `\d+ keys restored(, 1 had expired)?; the store is at revision \d+\n`, "restore", "all.ndjson")
	exact()
	for _, stream := range []string{"stdin", "stdout"} { // these cannot be replaced, or read twice
		if err := os.Symlink("/dev/"+stream, filepath.Join(s.dir, stream)); err != nil {
			t.Fatal(err)
		}
	}
	run(0, regexp.QuoteMeta(string(backup[:20]))+".*", "backup", "stdout")
	run(0, regexp.QuoteMeta(string(backup[:20]))+".*", "register", "hosts/a", "up", "--",
		"sh", "-c", `"$0" backup stdout > redirected; cat redirected`, self)
	run(0, `\d+ keys restored(, 1 had expired)?; .*`, "register", "hosts/a", "up", "--",
		"sh", "-c", `cat all.ndjson | "$0" restore stdin`, self)

	token := strings.TrimSpace(run(0, `ptn_web_\w+\n`, "token", "create", "web", "--read", "app/"))
	run(0, `(?s).*web +read "app/"\n.*`, "token", "list")
	run(0, "two", "get", "app/b", "--token", token)
	run(1, "", "put", "app/b", "three", "--token", token)
	run(0, "", "token", "delete", "web")
	run(1, "", "get", "app/b", "--token", token)

	run(0, "two", "--timeout", "9s", "get", "app/b")
	run(0, `pontoon --id 2 --join --secret-file \S+ --cluster 1=\S+,2=https://127.0.0.1:9\n`,
		"members", "add", "https://127.0.0.1:9")
	run(4, "", "members", "promote", "2")
	run(0, "", "members", "move", "2", "https://127.0.0.1:10")
	run(0, "", "members", "remove", "2")

	code, log := losing.wait(), losing.stderr.String()
	if code != 1 || !strings.Contains(log, "lost the lock and terminated ") {
		t.Errorf("after losing the lock: exit code %d: %s", code, log)
	}
}
