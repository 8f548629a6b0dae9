package undocmd_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"pontoon/internal/cli"
	"pontoon/internal/testing/clitest"
	"pontoon/internal/testing/fakemember"
)

func TestMain(m *testing.M) { clitest.Main(m) }

// newUser returns a user of a new member.
func newUser(t *testing.T) clitest.User { return userAt(t, clitest.StartMember(t)) }

func userAt(t *testing.T, endpoint string) clitest.User {
	return clitest.User{T: t, Endpoint: endpoint, Root: cli.Root}
}

func TestUndoLatestDelete(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Run("undo", "the history has no deletes")
	u.Succeed("put app/a 1", "put app/b 2", "put jobs/done 3", "put app/lock me --ttl 1h")
	u.Run("undo --prefix app/ --yes", "nothing to undo: .*pontoon history")
	u.Run("del --prefix app/",
		`^Deleted 3 keys. To undo this, except for keys with a lease or TTL, run: pontoon undo --prefix app/ --change 6 --endpoints \S+\n`)
	u.Succeed("del jobs/done", "put app/b new", "put app/lock you --ttl 1h", "del app/lock")

	u.Run("history --deleted", `^6 +\w+ [\d:]+ +\w+ +deleted 2 keys under app/ `+
		` pontoon undo --change 6 --only-deletes --endpoints \S+\n7 .* deleted jobs/done [^\n]*\n <nil>`)
	u.Run("undo --prefix app/ --yes", "revert overwritten values.*1 delete:.*undo --change 6 .*nothing was changed")
	u.RunWith(strings.NewReader("6\ny\n"), "undo --prefix app/",
		`Undo revision 6 .*\n  create  1 key  app/a\n  keep    1 key .*: app/b\n  skip    1 key .*: app/lock\n`+
			`Values .*1 key is back. Later changes of 1 key were kept; --overwrite .* To reverse this, run: pontoon undo --change 11 `)
	u.Run("ls --values", "^app/a\t1\napp/b\tnew\n <nil>")
	u.Run("undo --change 11 --yes", "1 key was deleted")
	u.Run("undo --change 8 --prefix jobs/", "changed none of the selected keys")
	u.Run("undo --revision 5", "select the keys")
}

// A wrong argument gets the right command as a hint.
func TestUndoHints(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put app/a 1", "put app/b 1", "del --prefix app/", "put app/tmp 1", "del app/tmp", "put c 1", "put c 2")
	u.Run("undo --change 4-6", "select the keys .*pontoon history shows the complete command")
	u.Run("undo c --only-deletes", "requires --change")
	u.Run("undo app/", "did you mean pontoon undo --prefix app/")
	u.Run("undo 4", "did you mean pontoon undo --change 4")
	u.Run("undo --prefix c --revision 7", "add --overwrite")

	file := clitest.OneWord(filepath.Join(t.TempDir(), "backup"))
	u.Run("backup --revision 3 "+file, "2 keys at revision 3")
	u.Run("restore "+file+" --prefix app/ --yes", "2 keys are back")
}

// A member that has replaced another one lacks its backups.
func TestUndoAsksOtherMembers(t *testing.T) {
	t.Parallel()
	member := func(plan string, applied *atomic.Bool) string {
		server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
			switch r.Method + " " + r.URL.Path {
			case "GET /v1/undo":
				fmt.Fprint(w, plan)
			case "POST /v1/undo":
				applied.Store(true)
				fmt.Fprint(w, `{"put":1}`)
			default:
				fmt.Fprint(w, `{}`)
			}
		}))
		t.Cleanup(server.Close)
		return server.URL
	}
	var atNew, atOld atomic.Bool
	endpoints := member(`{}`, &atNew) + "," + member(`{"backup":{},"create":{"count":1},"warnings":["Read this."]}`, &atOld)
	userAt(t, endpoints).Run("undo --prefix app/ --yes", "Using the backup.*Warning: Read this.*1 key is back")
	if atNew.Load() || !atOld.Load() {
		t.Error("the plan was not applied by the member that made it")
	}

	// Even with --yes, a backup that the member has found is only suggested. The command starts at that member.
	var applied atomic.Bool
	without, with := member(`{}`, &applied), member(`{"candidate_backup":{"revision":7}}`, &applied)
	userAt(t, without+","+with).Run("undo --prefix app/ --yes",
		"nothing was changed.*: pontoon undo --revision 7 --prefix app/ --endpoints "+with+","+without+"$")
	if applied.Load() {
		t.Error("the command applied a suggestion, want no POST")
	}
}

// A later, harmless delete must not be undone instead of the mistake.
func TestUndoDoesNotChoose(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put app/a 1", "put app/b 1", "del --prefix app/", "put app/job 1", "del app/job")
	const list = "2 deletes.*2 keys under app/ +pontoon undo --change 4 --only-deletes --prefix app/ .*app/job .*nothing was changed"
	u.Run("undo --prefix app/ --yes", list)
	u.RunWith(os.Stdin, "undo --prefix app/", list)
	u.RunWith(strings.NewReader("4\ny\n"), "undo --prefix app/", "2 keys are back")
	u.Run("ls", "^app/a\napp/b\n <nil>")
}

func TestUndoOnlyDeletes(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put app/a 1", "put app/b 2", "del app/a", "undo --change 3-4 --prefix app/ --only-deletes --yes")
	u.Run("ls", "^app/a\napp/b\n <nil>")
}

func TestUndoOneKey(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put port 80")
	for _, command := range []string{"undo port", "undo port --revision 2"} {
		u.Succeed("put port wrong")
		u.RunWith(strings.NewReader("y\n"), command, `- wrong\n +\+ 80\nApply this plan.*1 key is back`)
		u.Run("get port", "^80 ")
	}
	u.Succeed("put new x")
	u.Run("undo new --yes", "created by this change.*nothing to undo.*add --delete")
	u.Run("undo new --revision 2 --yes", "nothing to undo.*add --delete")
	u.Run("undo new --delete --yes", "1 key was deleted")
}

func TestUndoExplainsLeases(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put app/a 1 --ttl 1h", "del --prefix app/")
	for _, command := range []string{"undo --prefix app/", "undo app/a", "undo --change 3"} {
		u.Run(command, "skip +1 key .*nothing to undo; keys with a lease or TTL are skipped")
	}
	u.Run("history", "no such changes.*add --leased")
	u.Run("history --leased --deleted", "deleted app/a +.not possible")
}

func TestChooseDelete(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put a/1 x", "put b/1 y", "del a/1", "del b/1")
	u.RunWith(os.Stdin, "undo", "4 .* deleted a/1 +pontoon undo --change 4 .*\n5 .* deleted b/1 .*choose a delete")
	u.RunWith(strings.NewReader("4\ny\n"), "undo --yes", "choose a delete")
	for _, answers := range []string{"", "\ny\n", "3\ny\n", "4\nn\n"} {
		u.RunWith(strings.NewReader(answers), "undo", "nothing was changed")
	}
	u.RunWith(strings.NewReader("4\ny\n"), "undo", "1 key is back")
	u.Run("ls", "^a/1\n <nil>")
}

func TestUndoInSeveralTransactions(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	for i := range 6 {
		u.RunWith(strings.NewReader(strings.Repeat("x", 1<<20)), fmt.Sprint("put large/", i), "<nil>")
	}
	file := clitest.OneWord(filepath.Join(t.TempDir(), "backup"))
	u.Succeed("backup " + file)
	for _, command := range []string{"undo", "restore " + file} {
		u.Succeed("del --prefix large/")
		u.Run(command+" --prefix large/ --yes", "create  6 keys  large/0, large/1, large/2, …\n.*too large for one .*6 keys are back")
		u.Run("ls", "^(large/.\n){6} <nil>")
		u.Run("history --limit 1", "wrote 6 keys")
	}
}

func TestUndoSuggestsRestore(t *testing.T) {
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method != http.MethodGet:
			t.Errorf("unexpected %s %s", r.Method, r.URL)
		case r.URL.Path == "/v1/backups":
			fmt.Fprint(w, `{"backups":[{"name":"/b/4","revision":4},{"name":"/b/9","revision":9}]}`)
		case r.URL.Query().Has("overwrite"):
			w.WriteHeader(http.StatusGone)
			fmt.Fprint(w, `{"status":410,"code":"revision_compacted","outcome":"not_applied"}`)
		default:
			fmt.Fprint(w, `{"revision":4,"backup":{}}`)
		}
	}))
	defer server.Close()
	userAt(t, server.URL).Run("undo --prefix a/ --revision 5 --overwrite --delete --yes",
		"nothing was changed.*: pontoon restore /b/4 --prefix a/ --overwrite --delete --endpoints")
}

func TestEraseHistory(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put password leaked", "put password new")
	u.Run("history --erase password --yes", "cannot be limited to a prefix")
	u.RunWith(strings.NewReader("n\n"), "history --erase", "not confirmed")
	u.Run("get password --revision 2", "^leaked")
	u.Run("history --erase --yes", "Copies remain:.*in the backups")
	u.Run("get password --revision 2", "(?i)compacted")
	u.Run("history", "no such changes")
}

// If a plan from a backup has a warning, --yes applies it only if the user has named that backup's revision.
func TestUndoYesHeedsWarning(t *testing.T) {
	t.Parallel()
	var applied atomic.Bool
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		switch r.Method + " " + r.URL.Path {
		case "GET /v1/undo":
			const plan = `{"revision":3,"backup":{"lost_until_revision":%s},"create":{"count":1},"warnings":["Read this."]}`
			fmt.Fprintf(w, plan, r.URL.Query().Get("revision"))
		case "POST /v1/undo":
			applied.Store(true)
			fmt.Fprint(w, `{"put":1}`)
		default:
			fmt.Fprint(w, `{}`)
		}
	}))
	defer server.Close()

	u := userAt(t, server.URL)
	u.Run("undo --prefix app/ --revision 5 --yes", "Read this.*nothing was changed.*pontoon undo .*--revision 3")
	if applied.Load() {
		t.Error("the command applied the plan, want no POST")
	}
	u.Run("undo --prefix app/ --revision 3 --yes", "1 key is back")
}

// --yes applies a plan from a backup that the member has chosen, if the plan has no warning.
func TestUndoYesAcceptsBackup(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			fmt.Fprint(w, `{"put":1}`)
			return
		}
		fmt.Fprint(w, `{"revision":3,"backup":{"lost_until_revision":5},"create":{"count":1}}`)
	}))
	defer server.Close()
	userAt(t, server.URL).Run("undo --prefix app/ --revision 5 --yes", "Using the backup.*1 key is back")
}

// The row of a heartbeat starts before all others, so the next page cannot start at the first revision in the list.
func TestHistoryPages(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"items":[{"first_revision":2,"last_revision":90},{"first_revision":70,"last_revision":80}]}`)
	}))
	defer server.Close()
	u := userAt(t, server.URL)
	u.Run("history --limit 2", "reached its limit; .* with --revision 79\n")
	u.Run("history --limit 2 --before 1h", "with --revision 79 instead of --before\n")
	u.Run("history --limit 3", `^([\d-]+ [^\n]*\n){2} <nil>$`)
}

func TestUndoSaysThatListIsLimited(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	for i := range 21 {
		u.Succeed(fmt.Sprintf("put %d/key value", i), fmt.Sprintf("del %d/key", i))
	}
	u.Run("undo --yes", "limited to 20 deletes.*run: pontoon history --deleted --revision 4 ")
	u.Run("history --deleted --revision 4", "deleted 0/key")
}

func TestUndoNamesOlderBackup(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusGone)
		fmt.Fprint(w, `{"status":410,"code":"revision_compacted","outcome":"not_applied",
			"hint":"to use an older backup, select the moment with --revision 3; that backup is /srv/v1/3"}`)
	}))
	defer server.Close()
	userAt(t, server.URL).Run("undo --prefix app/ --revision 5 --yes", "select the moment with --revision 3")
}
