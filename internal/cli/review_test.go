package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pontoon/internal/testing/clitest"
	"pontoon/internal/testing/fakemember"
)

// directory returns the arguments that select a new directory with these files as the source for p/.
func directory(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	writeFiles(t, dir, files)
	return " " + clitest.OneWord(dir) + " --prefix p/"
}

// exits runs a command that must end with an exit code, and returns all its output.
func exits(u clitest.User, want int, args string) string {
	u.Helper()
	code, stdout, stderr := runCommand(u.T, append(clitest.Words(args), "--endpoints", u.Endpoint)...)
	if code != want {
		u.Fatalf("%s: exit code %d, want %d:\n%s%s", args, code, want, stderr, stdout)
	}
	return stderr + stdout
}

// review returns the flag with the guard for a source that differs.
func review(u clitest.User, source string) string {
	u.Helper()
	output := strings.Fields(exits(u, 4, "diff"+source))
	return " --if-revision " + output[len(output)-1]
}

func TestGuardCoversTheReview(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put p/host db1", "put p/pool 10", "put p/extra 1")
	files := map[string]string{"host": "db2", "pool": "10"}
	guard := review(u, directory(t, files))
	for _, source := range []string{
		directory(t, files) + " --delete",
		directory(t, map[string]string{"host": "db3", "pool": "10"}),
		directory(t, map[string]string{"host": "db2", "pool": "10", "new": ""}),
	} {
		exits(u, 4, "apply --yes"+source+guard)
		u.RunWith(strings.NewReader("y\n"), "apply"+source+guard, "^ these are not the changes that were reviewed")
	}
	exits(u, 2, "apply --yes"+directory(t, files)+guard+"0")
	u.Run("ls --values", "^p/extra\t1\np/host\tdb1\np/pool\t10\n <nil>")

	u.Succeed("put elsewhere 1", "put p/lock me --ttl 1h")
	u.Run("apply --yes"+directory(t, files)+guard, "Changed 1 key at revision 7")
	u.Run("apply --yes"+directory(t, files)+guard, "already match.*<nil>")
	u.Succeed("undo --change 7 --yes")
	exits(u, 4, "apply --yes"+directory(t, files)+guard) // a repeated job must not revert the rollback

	guard = review(u, directory(t, files))
	u.RunWith(strings.NewReader("y\n"), "apply"+directory(t, files)+guard, "Changed 1 key")
}

// If nothing differs, the job may still have the wrong files, prefix or options.
func TestGuardNeedsTheReviewedChanges(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put p/host db1", "put p/old 1", "put staging/host db2")
	source := directory(t, map[string]string{"host": "db2"})
	guard := review(u, source+" --delete")
	exits(u, 4, "apply --yes --delete"+directory(t, map[string]string{"host": "db1", "old": "1"})+guard)
	exits(u, 4, "apply --yes --delete"+strings.Replace(source, "--prefix p/", "--prefix staging/", 1)+guard)
	u.Succeed("put p/host db2")
	exits(u, 4, "apply --yes"+source+guard)
	u.Succeed("del p/old")
	exits(u, 0, "apply --yes --delete"+source+guard)
}

func TestGuardsForDifferentKeys(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put p/a 1", "put p/b 1")
	left := directory(t, map[string]string{"a": "2", "b": "1"}) + " --delete"
	right := directory(t, map[string]string{"a": "1", "new": "1"}) + " --delete"
	merged := directory(t, map[string]string{"a": "2", "new": "1"}) + " --delete"
	first := review(u, left)
	second := review(u, right)

	exits(u, 4, "apply --yes"+merged+second)
	u.Succeed("put elsewhere 1", "history --erase --yes")
	exits(u, 0, "apply --yes"+left+first)
	u.Succeed("history --erase --yes")
	exits(u, 0, "apply --yes"+left+first)
	exits(u, 4, "apply --yes"+left+second)
	exits(u, 4, "apply --yes"+right+second)
	u.Run("apply --yes"+merged+second, "Changed 2 keys")
	u.Succeed("put p/lock me --ttl 1h")
	u.Run("apply --yes"+merged+second, "already match.*<nil>")
}

// After a rollback, a created key is missing again, as at the review.
func TestGuardDoesNotRecreateAKey(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	source := directory(t, map[string]string{"new": "1"})
	job := "apply --yes" + source + review(u, source)
	u.Succeed("put p/new override --ttl 1h", "del p/new", job, "del p/new")
	if got := exits(u, 4, job); !strings.Contains(got, `"p/new" was changed at revision`) {
		t.Errorf("the error does not name the key:\n%s", got)
	}
}

// Without the history, a deploy that only creates keys looks the same before it is made and after it is taken back.
func TestGuardForNewKeysExpiresWithTheHistory(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	source := directory(t, map[string]string{"secret": "1"})
	job := "apply --yes" + source + review(u, source)
	u.Succeed(job, "history --erase --yes", job, "del p/secret", "history --erase --yes")
	if got := exits(u, 4, job); !strings.Contains(got, "rolled back or erased, because the history no longer reaches") {
		t.Errorf("the error does not say why:\n%s", got)
	}
	exits(u, 4, "get p/secret")
	exits(u, 0, "apply --yes"+source+review(u, source))
}

func TestGuardAfterARestore(t *testing.T) {
	t.Parallel()
	lost := newUser(t)
	before := clitest.OneWord(filepath.Join(t.TempDir(), "before"))
	after := clitest.OneWord(filepath.Join(t.TempDir(), "after"))
	lost.Succeed("put p/pool 10", "backup "+before)
	source := directory(t, map[string]string{"pool": "20"})
	job := "apply --yes" + source + review(lost, source)
	lost.Succeed(job, "backup "+after)

	for _, backup := range []string{before, after} {
		u := newUser(t)
		u.Succeed("restore " + backup)
		for _, job := range []string{job, "apply --yes --if-revision 2" + source} {
			if got := exits(u, 4, job); !strings.Contains(got, "restore") || !strings.Contains(got, "recover") {
				t.Errorf("the error does not name the restore:\n%s", got)
			}
		}
		exits(u, 0, "apply --yes"+source)
	}
}

func TestMemberWithoutGuards(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"revision":3,"changes":[{"after":{"key":"p/a"}}]}`)
	}))
	defer server.Close()
	source := directory(t, map[string]string{"a": "1"})
	userAt(t, server.URL).Run("diff"+source, "upgrade the members")
	userAt(t, server.URL).RunWith(strings.NewReader("y\n"), "apply"+source, "upgrade the members")
}

// A guard is no test for a guessed value, even with an identical cluster.
func TestGuardDependsOnTheCluster(t *testing.T) {
	t.Parallel()
	source := directory(t, map[string]string{"password": "swordfish"})
	u := newUser(t)
	guard := review(u, source)
	if review(newUser(t), source) == guard {
		t.Errorf("two clusters have the same%s", guard)
	}
	for _, flags := range []string{" --names-only", " --names-only --json"} {
		got := exits(u, 4, "diff"+source+flags)
		if strings.Contains(got, "swordfish") || !strings.Contains(got, "p/password") || !strings.Contains(got, clitest.Words(guard)[1]) {
			t.Errorf("diff%s prints %q, want the key and%s, but no value", flags, got, guard)
		}
	}
}

func TestKeyWithTTLDiffers(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put p/host standby --ttl 1h", "put p/pool 99", "put p/lock me --ttl 1h")
	for _, host := range []string{"primary", "standby"} {
		source := directory(t, map[string]string{"host": host, "pool": "10"}) + " --delete"
		u.Run("diff"+source, `^--- p/host\t.has a lease or TTL.*\+\+\+ p/pool.*pontoon put.*2 keys would change`)
		u.Run("diff --names-only"+source, `^  overwrite  p/host\t.has a lease or TTL.\n  overwrite  p/pool\n`)
		u.Run("apply --yes"+source, `cannot deploy "p/host".*pontoon put`)
		u.RunWith(strings.NewReader("y\n"), "apply"+source, `p/pool\n cannot deploy "p/host".*pontoon put`)
		exits(u, 4, "apply --yes"+source+review(u, source))
	}
	u.Succeed("put p/host standby")
	u.Run("apply --yes --delete"+directory(t, map[string]string{"host": "standby", "pool": "10"}), "Changed 1 key")
}

// deployPassword changes a host and its password at revision 4, and returns the rollback that apply has printed.
func deployPassword(u clitest.User) string {
	u.Succeed("put p/host db1", "put p/password swordfish")
	output := exits(u, 0, "apply --yes"+directory(u.T, map[string]string{"host": "db2", "password": "marlin"}))
	return regexp.MustCompile(`run: pontoon (.*) --endpoints`).FindStringSubmatch(output)[1] + " --yes"
}

func TestRollbackIsWhole(t *testing.T) {
	t.Parallel()
	for _, hotfix := range []string{"put p/host replica", "del p/host", "put p/host replica --ttl 1h", "put p/host db1 --ttl 1h"} {
		t.Run(hotfix, func(t *testing.T) {
			u := newUser(t)
			rollback := deployPassword(u)
			u.Succeed(hotfix)
			if got := exits(u, 4, rollback); !strings.Contains(got, "add --overwrite") {
				t.Errorf("the rollback does not name --overwrite:\n%s", got)
			}
			u.Run("get p/password", "^marlin ")

			if strings.Contains(hotfix, "--ttl") {
				exits(u, 4, rollback+" --overwrite")
				u.Succeed("put p/host permanent")
			}
			exits(u, 0, rollback+" --overwrite")
			u.Run("ls --values", "^p/host\tdb1\np/password\tswordfish\n <nil>")
		})
	}
}

func TestRollbackNeedsRightsForAllKeys(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	rollback := deployPassword(u)
	token := regexp.MustCompile(`ptn_\S+`)
	admin := " --token " + token.FindString(exits(u, 0, "token create admin --write= --cluster --tokens"))
	narrow := " --token " + token.FindString(exits(u, 0, "token create narrow --write p/host"+admin))
	exits(u, 1, rollback+narrow)
	u.Run("get p/host"+admin, "^db2 ")
}

// A backup would bring back only the missing keys.
func TestRollbackUsesNoBackup(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			t.Errorf("unexpected %s %s", r.Method, r.URL)
		}
		fmt.Fprint(w, `{"revision":3,"backup":{"lost_until_revision":3},"create":{"count":1}}`)
	}))
	defer server.Close()
	userAt(t, server.URL).Run("undo --change 4 --prefix p/ --whole --yes", "not be whole: the history")
}

func TestUndoInPipeline(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	deployPassword(u)
	u.Succeed("put p/host replica")
	u.RunWith(os.Stdin, "undo --change 4 --dry-run", "swordfish")
	output := exits(u, 1, "undo --change 4") + exits(u, 0, "undo --change 4 --yes --dry-run --json")
	output += exits(u, 0, "undo --change 4 --yes --json")
	if strings.Contains(output, "swordfish") || strings.Contains(output, "marlin") || !strings.Contains(output, `"kept":1`) {
		t.Errorf("want no values, and one kept key in:\n%s", output)
	}
}
