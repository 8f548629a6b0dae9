//go:build long

package docs

import (
	"net/http"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

// These tests follow the pages that need only a development member.

// The shop follows its settings, whatever else is written or deleted, and keeps serving without the member.
func TestBasicsProgramsPage(t *testing.T) {
	t.Parallel()
	harness.Need(t, "python3")
	r := newReader(t, "programs")
	r.take("go mod edit") // TestClientsInGo runs it
	r.follow("-d Welcome", "If-Match", "/v1/txn", "Idempotency-Key", "pontoon help python")

	r.member.Put("config/binary", "\xff")
	r.member.Put("config/\xff", "binary key")
	port := harness.FreePort(t)
	r.replace("8080", port)
	harness.WriteFile(t, r.dir, "shop.py", codeBlock(t, "programs", "py"))
	r.start("python3 shop.py")
	r.await(r.take("pontoon ls"))
	r.await(r.take("Summer sale"))

	visit := "curl 127.0.0.1:" + port
	r.member.Put("config/greeting", "\xff")
	r.await(visit + " # → Hello")
	r.member.Want(http.StatusNoContent, http.MethodDelete, "/v1/kv/config/binary", "")
	r.member.Put("config/greeting", "Bye")
	r.await(visit + " # → Bye")
	r.member.Stop()
	r.await(visit + " # → Bye")
}

func TestBasicsRecipes(t *testing.T) {
	t.Parallel()
	r := newReader(t, "recipes", "reference/recipes", "reference/import-export")
	r.addProgram("server", "exec sleep 600")
	r.addProgram("send-mail", "exec sleep 600")
	r.addProgram("report", "echo report >> reports")
	r.addProgram("systemctl", `echo "$*" > reloaded`)
	r.addProgram("nginx", `echo "nginx $*" > reloaded`)

	watch := r.start("watch --list config/")
	r.await(r.take("pontoon put config/port"))
	r.await("cat reloaded # → reload app")
	watch.Kill()

	r.member.Put("files/app.env", "PORT=1\nMODE=live\n")
	watch = r.start("watch --list files/")
	r.await("cat app.env reloaded # → PORT=1\n# → MODE=live\n# → restart app")
	watch.Kill()

	server := r.start("register services/web/a")
	r.await(r.take("ls --values services/web/"))
	harness.WriteFile(t, r.dir, "upstream.sh", r.take("upstream web"))
	r.start("sh upstream.sh")
	r.await("cat web.conf # → upstream web {…server 10.0.0.4:8080;…}\ncat reloaded # → nginx -s reload")
	server.Kill()
	r.run("pontoon del services/web/a") // instead of waiting for its TTL
	r.await("grep server web.conf # → server 127.0.0.1:1 down;")

	r.start("lock locks/mail")
	r.await(r.take("get locks/mail"))
	r.follow("--under", "pontoon update")

	report := r.take("lock locks/report")
	r.run(report + report)
	r.await("cat reports # → report")

	r.replace("curl -fs -m 2 -o /dev/null 10.0.0.5:8080", "test -e healthy")
	harness.WriteFile(t, r.dir, "announce.sh", r.take("CHECK="))
	r.run("touch healthy; sh announce.sh &")
	r.await("pontoon ls services/web/ # → services/web/b")
	r.run("rm healthy; wait")
	r.await("pontoon get services/web/b 2> /dev/null || echo gone # → gone")

	r.start("lock leaders/db")
	r.await("pontoon get primary/db # → 10.0.0.4:5432")
	r.followAll()
}

// If three machines run the cron line, the job runs once.
func TestCronLine(t *testing.T) {
	t.Parallel()
	r := newReader(t)
	_, command, found := strings.Cut(codeBlock(t, "recipes", "cron"), " * * * shop ")
	if !found || strings.Contains(command, "%") {
		t.Fatalf("the command is %q, want one for the user shop without %%, which cron replaces", command)
	}
	r.addProgram("report", "echo report >> reports")
	harness.WriteFile(t, r.dir, "pontoon.env", "PONTOON_ENDPOINTS="+r.member.URL+"\n")
	local := strings.NewReplacer("/etc/shop/", "./", "/opt/shop/", "./", "date -I", "date -I -d 2030-01-02")
	harness.WriteFile(t, r.dir, "job.sh", local.Replace(command))

	r.run("unset PONTOON_ENDPOINTS; for machine in 1 2 3; do sh job.sh & done; wait")
	if got := r.run("sh job.sh 2> /dev/null; echo $?; cat reports"); got != "4\nreport" {
		t.Errorf("the exit code of a late machine and the reports are %q, want 4 and one report", got)
	}
}

func TestBasicsUndoPage(t *testing.T) {
	t.Parallel()
	r := newReader(t, "undo", "reference/undo")
	r.followAll()
}
