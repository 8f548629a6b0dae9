package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/data/backupfile"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
)

// backupOf returns a complete backup. Each entry is KEY=VALUE, or a line of JSON.
func backupOf(entries ...string) string {
	var text strings.Builder
	for _, e := range entries {
		if key, value, ok := strings.Cut(e, "="); ok {
			e = fmt.Sprintf(`{"key":%q,"value":%q}`, key, value)
		}
		text.WriteString(e + "\n")
	}
	return text.String() + fmt.Sprintf(`{"end":true,"items":%d,"revision":1}`, len(entries)) + "\n"
}

func TestUndoFromBody(t *testing.T) {
	_, b, addr := serveReference(t)
	b.do(put("a/changed", "new"), put("a/new", "new"), put("a/was-leased", "new"))
	const expired = `{"key":"a/was-leased","value":"","lease":"7","ttl":"1m","expires":"2001-01-01T00:00:00Z"}`
	backup := backupOf("a/changed=old", "a/gone=old", expired, "b=old")
	const call = "POST /v1/undo?restore=true&prefix=a/"
	runSteps(t, addr, b, []httpStep{
		{call: call + "&dry_run", body: backup, status: 200, text: `{"revision":0,"base":3,` +
			`"create":{"count":1,"items":[{"key":"a/gone"}]},"overwrite":{"count":0},"delete":{"count":0},` +
			`"keep":{"count":1,"items":[{"key":"a/changed","mod_revision":1}]},` +
			`"leased":{"count":1,"items":[{"key":"a/was-leased","mod_revision":3}]},` +
			`"values":[{"key":"a/gone","restored":"old"}]}`},
		{call: call, body: backup[:strings.Index(backup, `{"end"`)], status: 400, code: api.CodeIncomplete},
		{call: call, body: backupOf("a/gone=1", "a/gone=2"), status: 400, text: "~must be ascending"},
		{call: call, body: backupOf(`{"key":"a/gone","delete":true}`), status: 200, text: `~"put":0,`},
		{call: call, body: backupOf(`{"key":"a/gone","value":"","lease":"7"}`), status: 200, text: `~"put":0,`},
		{call: call + "&revision=1", body: backup, status: 400, code: api.CodeBadRequest},
		{call: call, headers: "Idempotency-Key: k", body: backup, status: 400, code: api.CodeBadRequest},
		{call: "GET /a/gone", status: 404},

		{call: call + "&base=3", body: backup, status: 200, text: `{"put":1,"deleted":0,"skipped":1,"revision":4,"kept":1,"first_revision":4}`},
		{call: call + "&base=3", body: backup, status: 412, code: api.CodePreconditionFailed},
		{call: "GET /a/changed", status: 200, text: "new"},
		{call: call + "&overwrite&delete", body: backup, status: 200, text: `{"put":1,"deleted":1,"skipped":1,"revision":6,"first_revision":5}`},
		{call: "GET /a/changed", status: 200, text: "old"},
		{call: "GET /a/was-leased", status: 200, text: "new"},
		{call: "GET /b", status: 404},
	})
}

// The restored values must not refer to the read buffer, which later lines overwrite.
func TestUndoFromLargeBody(t *testing.T) {
	_, b, addr := serveReference(t)
	var entries []string
	var reads []httpStep
	for letter := 'a'; letter <= 'z'; letter++ {
		key := "a/" + string(letter)
		value := strings.Repeat(string(letter), backupfile.BufferSize/8)
		entries = append(entries, key+"="+value)
		reads = append(reads, httpStep{call: "GET /" + key, status: 200, text: value})
	}
	runSteps(t, addr, b, []httpStep{
		{call: "POST /v1/undo?restore=true&prefix=a/", body: backupOf(entries...), status: 200, text: `~"put":26,`},
	})
	runSteps(t, addr, b, reads)
}

// A plan shows whether the values in the body equal those in the store, so it needs the right to read them.
func TestUndoFromBodyChecksRights(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	addReader(b)
	backup := backupOf("a/2=old", "b/2=old", "b/secret=guess")
	large := backupOf("a/large=" + strings.Repeat("v", 1<<20+1))
	const call = "POST /v1/undo?restore=true&prefix="
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: call + "b/&dry_run", headers: asApp, body: backup, status: 403, code: api.CodeForbidden},
		{call: call + "a/&dry_run", headers: asReader, body: backup, status: 200, text: `~"keep":{"count":0}`},
		{call: call + "a/", headers: asReader, body: backup, status: 403, code: api.CodeForbidden},
		{call: call + "a/", headers: asApp, body: backup, status: 200, text: `~"put":1,`},
		{call: "GET /b/2", headers: asRoot, status: 404},

		// Without etcd's API, this client cannot have written such a value. The reference backend is slow with it.
		{call: call + "a/&timeout=1m", headers: asApp, body: large, status: 413, code: api.CodeTooLarge},
		{call: call + "a/&timeout=1m", headers: asRoot, body: large, status: 200, text: `~"put":1,`},
	})
}

// storedBackup is a scheduled backup in memory.
type storedBackup struct {
	api.Backup
	content string
	err     error // from Open
}

// storedBackups implements frontend.Backups.
type storedBackups struct {
	all    []storedBackup
	onOpen func()
}

func (s *storedBackups) List(context.Context) (list []api.Backup, err error) {
	for _, b := range s.all {
		list = append(list, b.Backup)
	}
	return list, nil
}

func (s *storedBackups) Open(_ context.Context, wanted api.Backup) (io.ReadCloser, error) {
	b := s.all[slices.IndexFunc(s.all, func(b storedBackup) bool { return b.Name == wanted.Name })]
	if s.onOpen != nil {
		s.onOpen()
	}
	return io.NopCloser(strings.NewReader(b.content)), b.err
}

// newOldMistake returns a store in which a/1 was deleted at revision 6, at 14:00:30. The history starts after revision
// 7. There are backups from 14:00:05 (revision 3), 14:00:15 (revision 4) and 14:00:35 (revision 6).
func newOldMistake(t *testing.T) (http.Handler, *securedReference, *storedBackups) {
	h, b := newSecured(t, zap.NewNop())
	addReader(b)
	b.do(at(10, put("a/1", "second")), at(20, put("a/1", "third")), at(30, del("a/1")), at(40, put("a/2", "")),
		at(50, put("a/3", "")), kv.Command{Op: kv.OpDropHistory, Revision: 7})

	backup := func(second int, revision int64, entries ...string) storedBackup {
		started := time.Date(2026, 1, 2, 14, 0, second, 0, time.UTC)
		name := fmt.Sprintf("/hidden/%d", revision)
		return storedBackup{Backup: api.Backup{Name: name, Time: started, Revision: revision}, content: backupOf(entries...)}
	}
	backups := &storedBackups{all: []storedBackup{
		backup(5, 3, "a/1=mine", "b/secret=classified"),
		backup(15, 4, "a/1=second", "b/gone=classified", "b/secret=classified"),
		backup(35, 6, "b/secret=classified"),
	}}
	b.fake.backups = backups
	return h, b, backups
}

// backupChoice returns the revision that a plan uses, what it lacks, and how many keys it creates.
func backupChoice(t *testing.T, h http.Handler, query string) string {
	t.Helper()
	var p api.Plan
	askJSON(t, h, "GET", "/v1/undo?"+query, "", http.StatusOK, &p, strings.TrimSpace(asApp))
	if b := p.CandidateBackup; b != nil {
		return fmt.Sprintf("backup %d, only suggested, create %d", b.Revision, p.Create.Count)
	}
	if p.Backup == nil {
		return fmt.Sprintf("history %d, create %d", p.Revision, p.Create.Count)
	}
	return fmt.Sprintf("backup %d, lost until %s or %d, create %d",
		p.Revision, p.Backup.LostUntil.Format(time.TimeOnly), p.Backup.LostUntilRevision, p.Create.Count)
}

func TestUndoChoosesBackup(t *testing.T) {
	h, _, _ := newOldMistake(t)
	for query, want := range map[string]string{
		"prefix=a/":                         "backup 4, only suggested, create 0",
		"key=a/1":                           "backup 4, only suggested, create 0",
		"prefix=a/&revision=5":              "backup 4, lost until 00:00:00 or 5, create 1",
		"prefix=a/&revision=3":              "backup 3, lost until 00:00:00 or 3, create 1",
		"prefix=a/&change=6":                "backup 4, lost until 00:00:00 or 5, create 1",
		"prefix=a/&at=2026-01-02T14:00:25Z": "backup 4, lost until 14:00:25 or 0, create 1",
		"prefix=a/&at=2026-01-02T14:00:15Z": "backup 3, lost until 14:00:15 or 0, create 1",
		"prefix=a/&at=2026-01-02T14:00:39Z": "backup 6, lost until 14:00:39 or 0, create 0",
		"prefix=a/&at=2026-01-02T14:00:41Z": "history 7, create 0",
		"prefix=a/&revision=7":              "history 7, create 0",
		"prefix=a/never":                    "history 8, create 0",
	} {
		if got := backupChoice(t, h, query); got != want {
			t.Errorf("%s: %s, want %s", query, got, want)
		}
	}
}

// A backup that was written while the clock was ahead is listed last, but must not hide those with newer data.
func TestUndoChoosesBackupDespiteWrongClock(t *testing.T) {
	h, _, backups := newOldMistake(t)
	misdated := backups.all[0]
	misdated.Time = misdated.Time.AddDate(1, 0, 0)
	backups.all = append(backups.all[1:], misdated)

	for _, query := range []string{"prefix=a/", "prefix=a/&revision=5", "prefix=a/&change=6"} {
		if got := backupChoice(t, h, query); !strings.HasPrefix(got, "backup 4,") {
			t.Errorf("%s: %s, want backup 4", query, got)
		}
	}
}

func TestUndoFromBackup(t *testing.T) {
	h, b, _ := newOldMistake(t)
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: "GET /v1/undo?prefix=a/&revision=2", headers: asApp, status: 410, text: "~no complete backup of this cluster from before that"},
		{call: "GET /v1/undo?change=6", headers: asApp, status: 410, text: "~select them by prefix"},
		{call: "GET /v1/undo?prefix=b/&revision=4", headers: asApp, status: 403, code: api.CodeForbidden},
		{call: "GET /v1/undo?prefix=b/&change=6", headers: asApp, status: 403, code: api.CodeForbidden},
		{call: "GET /v1/undo?prefix=a/never", headers: asApp, status: 200, text: "~The history begins at revision 8"},
		{call: "GET /v1/undo?prefix=a/&change=6-8", headers: asApp, status: 410, text: "~--revision 5"},
		{call: "GET /v1/undo?prefix=b/", headers: asApp, status: 403, code: api.CodeForbidden},
		{call: "GET /v1/undo?match=*gone&at=2026-01-02T14:00:25Z", headers: asApp, status: 403, code: api.CodeForbidden},
		{call: "POST /v1/undo?prefix=a/", headers: asApp, status: 400, text: "~add revision=4"},
		{call: "POST /v1/undo?prefix=a/&revision=4", headers: asReader, status: 403, code: api.CodeForbidden},
		{call: "POST /v1/undo?prefix=a/&revision=4&base=6", headers: asApp, status: 410, text: "~make a new plan"},

		{call: "POST /v1/undo?prefix=a/&revision=4&base=8&delete", headers: asApp, status: 410, text: "~restore BACKUP"},
		{call: "POST /v1/undo?prefix=a/&revision=4&overwrite", headers: asRoot, status: 410, text: "~restore /hidden/4"},
		{call: "POST /v1/undo?prefix=a/&revision=4&base=8", headers: asApp, status: 200, text: `~"put":1,"deleted":0,`},
		{call: "GET /a/1", headers: asApp, status: 200, text: "second"},
		{call: "GET /b/gone", headers: asRoot, status: 404},
		{call: "GET /v1/undo?prefix=a/", headers: asApp, status: 200, text: `~"base":9,"create":{"count":0}`}, // nothing is missing
	})
}

// An undo skips a backup that is damaged, but not after the plan was shown.
func TestUndoSkipsUnusableBackups(t *testing.T) {
	for name, spoil := range map[string]func(*storedBackup){
		"truncated": func(b *storedBackup) { b.content = b.content[:strings.Index(b.content, `{"end"`)] },
		"empty":     func(b *storedBackup) { b.content = "" },
		"invalid":   func(b *storedBackup) { b.content = strings.Replace(b.content, `"key":"b/secret"`, `"b/secret":1`, 1) },
	} {
		h, b, backups := newOldMistake(t)
		spoil(&backups.all[1])
		for _, query := range []string{"", "&revision=5", "&at=2026-01-02T14:00:25Z"} {
			if got := backupChoice(t, h, "prefix=a/"+query); !strings.HasPrefix(got, "backup 3,") {
				t.Errorf("with one %s backup, the undo of prefix=a/%s chooses %q, want backup 3", name, query, got)
			}
		}
		runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
			{call: "POST /v1/undo?prefix=a/&revision=4&base=8", headers: asApp, status: 410, code: api.CodeRevisionCompacted},
			{call: "GET /a/1", headers: asApp, status: 404},
		})
	}
}

// Errors name a backup only to a client that may list the backups.
func TestUndoWithUnreadableBackup(t *testing.T) {
	for _, row := range []struct {
		err           error
		toApp, toRoot string
	}{
		{frontend.ErrEncrypted, "pontoon restore BACKUP --identity", "pontoon restore /hidden/4 --identity"},
		{errors.New("open /hidden/4: no"), "could not read the backups", "could not read the backups: open /hidden/4: no"},
	} {
		h, _, backups := newOldMistake(t)
		backups.all[1].err = row.err
		for _, query := range []string{"", "&revision=5", "&at=2026-01-02T14:00:25Z"} {
			target := "/v1/undo?prefix=a/" + query
			a := ask(t, h, "GET", target, "", strings.TrimSpace(asApp))
			if a.Status != http.StatusGone || !strings.Contains(a.Body, row.toApp) || strings.Contains(a.Body, "hidden") {
				t.Errorf("%s as app: %d %s", target, a.Status, a.Body)
			}
			a = ask(t, h, "GET", target, "", strings.TrimSpace(asRoot))
			if a.Status != http.StatusGone || !strings.Contains(a.Body, row.toRoot) {
				t.Errorf("%s as root: %d %s", target, a.Status, a.Body)
			}
		}
	}
}

// If a backup is damaged after it was verified, the error does not quote it.
func TestUndoDoesNotQuoteBackup(t *testing.T) {
	h, _, backups := newOldMistake(t)
	backups.onOpen = func() { backups.all[1].content = backupOf("a/1=second", `{"b/secret":1}`) }
	a := ask(t, h, "POST", "/v1/undo?prefix=a/&revision=4", "", strings.TrimSpace(asApp))
	if a.Status != http.StatusInternalServerError || strings.Contains(a.Body, "secret") {
		t.Errorf("an undo from a damaged backup returns %d %s, want 500 without the key b/secret", a.Status, a.Body)
	}
}

func planWarnings(t *testing.T, h http.Handler, query string) string {
	t.Helper()
	var p api.Plan
	askJSON(t, h, "GET", "/v1/undo?"+query, "", http.StatusOK, &p, strings.TrimSpace(asRoot))
	return strings.Join(p.Warnings, "\n")
}

func TestPlanWarnsOfDamagedBackup(t *testing.T) {
	h, _, backups := newOldMistake(t)
	backups.all[1].content = "damaged"
	if got := planWarnings(t, h, "prefix=a/"); !strings.Contains(got, "revision 4 is damaged") {
		t.Errorf("warnings %q", got)
	}
}

// A plan from a backup warns only if the history has a later value of a selected key that is missing.
func TestPlanWarnsOfLaterValues(t *testing.T) {
	lock := kv.Command{Op: kv.OpPut, Key: "a/lock", TTL: time.Hour}
	for _, test := range []struct {
		name, prefix string
		changes      []kv.Command
		want         bool
	}{
		{"a key that the backup lacks", "a/", []kv.Command{del("a/2")}, true},
		{"a newer value", "b/", []kv.Command{put("b/secret", "new"), del("b/secret")}, true},
		{"the backup's value", "b/", []kv.Command{del("b/secret")}, false},
		{"another folder", "b/", []kv.Command{del("a/2")}, false},
		{"a key that is back", "a/", []kv.Command{del("a/2"), put("a/2", "")}, false},
		{"a released lock", "a/", []kv.Command{lock, del(lock.Key)}, false},
	} {
		h, b, _ := newOldMistake(t)
		b.do(test.changes...)
		got := planWarnings(t, h, "revision=5&prefix="+test.prefix)
		if strings.Contains(got, "The history has later values") != test.want {
			t.Errorf("%s: the warnings are %q, want one about later values: %t", test.name, got, test.want)
		}
	}
}

// A plan succeeds even if no time is left to search the history.
func TestPlanDoesNotWaitForSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _, backups := newOldMistake(t)
		backups.onOpen = sync.OnceFunc(func() { time.Sleep(time.Second - time.Nanosecond) })
		const want = "did not finish"
		if got := planWarnings(t, h, "revision=5&prefix=a/&timeout=1s"); !strings.Contains(got, want) {
			t.Errorf("the warnings are %q, want %q", got, want)
		}
	})
}

func TestPlanWarnsOfShortHistory(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	value := strings.Repeat("v", 100_000)
	b.do(at(10, put("big/1", value)), at(10, put("big/2", value)), at(10, put("big/3", value)))
	b.do(at(20, del("big/1")), at(20, del("big/2")), at(20, del("big/3")))
	if got := planWarnings(t, h, "prefix=big/"); got != "" {
		t.Errorf("with enough history: warnings %q", got)
	}
	var p api.Plan
	askJSON(t, h, "GET", "/v1/undo?prefix=big/", "", http.StatusOK, &p, strings.TrimSpace(asRoot))

	row := p.Candidates[0]
	b.do(kv.Command{Op: kv.OpDropHistory, Revision: row.FirstRevision})
	rest := fmt.Sprintf("prefix=big/&change=%d-%d", row.FirstRevision+1, row.LastRevision)
	if got := planWarnings(t, h, rest); !strings.Contains(got, "may have dropped the beginning") {
		t.Errorf("without the first delete: warnings %q", got)
	}
}

// If a backup is not authenticated, an older one is used only if the request names its revision. The error names the
// backups only to a client that may list them.
func TestUndoStopsAtUnauthenticatedBackup(t *testing.T) {
	h, _, backups := newOldMistake(t)
	backups.all[1].err = frontend.ErrNotAuthenticated
	for client, want := range map[string]string{asApp: "The backup of revision 4 is not", asRoot: "The backup /hidden/4 is not"} {
		for _, method := range []string{"GET", "POST"} {
			a := ask(t, h, method, "/v1/undo?prefix=a/&revision=5", "", strings.TrimSpace(client))
			if a.Status != http.StatusGone || !strings.Contains(a.Body, want) || !strings.Contains(a.Body, "with revision=3;") {
				t.Errorf("%s with an older backup: %d %s, want 410, %q and revision=3", method, a.Status, a.Body, want)
			}
			if client == asApp && strings.Contains(a.Body, "/hidden") {
				t.Errorf("%s reveals the name of a backup: %s", method, a.Body)
			}
		}
		var p api.Plan
		askJSON(t, h, "GET", "/v1/undo?prefix=a/&revision=3", "", http.StatusOK, &p, strings.TrimSpace(client))
		if p.Revision != 3 {
			t.Errorf("the plan has revision %d, want the requested 3", p.Revision)
		}
		a := ask(t, h, "POST", "/v1/undo?prefix=a/&revision=4&base=8", "", strings.TrimSpace(client))
		if a.Status != http.StatusGone || !strings.Contains(a.Body, want) {
			t.Errorf("without another backup: %d %s", a.Status, a.Body)
		}
	}
}

func TestHintForOlderBackupNamesFlag(t *testing.T) {
	h, _, backups := newOldMistake(t)
	backups.all[1].err = frontend.ErrNotAuthenticated
	a := ask(t, h, "GET", "/v1/undo?prefix=a/&revision=5", "", strings.TrimSpace(asRoot), "Kv-Hints: commands")
	if want := "select the moment with --revision 3;"; !strings.Contains(a.Body, want) {
		t.Errorf("got %d %s, want %q", a.Status, a.Body, want)
	}
}
