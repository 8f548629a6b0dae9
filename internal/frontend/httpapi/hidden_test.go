package httpapi

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/data/kv"
)

// Only a client that may write all keys sees the values that a compaction has hidden. Later values are for everyone.
func TestCompactedValuesAreHidden(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(at(10, put("a/1", "swordfish")), at(20, put("a/1", "clean")), at(30, put("a/1", "newest"))) // revisions 4 to 6
	b.do(kv.Command{Op: kv.OpCompact, Revision: 5})

	addr := serveTest(t, h)
	get := func(target, as string) string {
		target, accept, _ := strings.Cut(target, " ")
		r := requestTo(t, "GET", addr, target, nil)
		r.Header.Set("Authorization", strings.TrimSpace(strings.TrimPrefix(as, "Authorization:")))
		r.Header.Set("Accept", accept)
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		line, err := bufio.NewReader(response.Body).ReadString('\n') // a watch does not end
		if err != nil && err != io.EOF {
			t.Fatal(err)
		}
		return line
	}
	for hidden, visible := range map[string]string{
		"/v1/kv/a/1?revision=4":                            "/v1/kv/a/1?revision=5",
		"/v1/kv/a/1?at=2026-01-02T14:00:15Z":               "/v1/kv/a/1?at=2026-01-02T14:00:25Z",
		"/v1/kv/a/1?history=9":                             "/v1/kv/a/1?history=9",
		"/v1/kv?prefix=a/&revision=4":                      "/v1/kv?prefix=a/&revision=5",
		"/v1/kv?prefix=a/&revision=4 application/x-ndjson": "/v1/kv?prefix=a/&revision=5 application/x-ndjson",
		"/v1/watch?prefix=a/&from=5&prev":                  "/v1/watch?prefix=a/&from=6&prev",
		"/v1/undo?change=5&overwrite":                      "/v1/undo?change=6",
		"/v1/undo?prefix=a/&revision=4&overwrite":          "/v1/undo?prefix=a/&revision=5&overwrite",
		"/v1/undo?prefix=a/&revision=3&base=4&overwrite":   "/v1/undo?key=a/1",
	} {
		if got := get(hidden, asApp); strings.Contains(got, "swordfish") {
			t.Errorf("%s shows the compacted value to a restricted token: %s", hidden, got)
		}
		if got := get(hidden, asRoot); !strings.Contains(got, "swordfish") {
			t.Errorf("%s hides the compacted value from root: %s", hidden, got)
		}
		if got := get(visible, asApp); !strings.Contains(got, "clean") {
			t.Errorf("%s hides a later value from a restricted token: %s", visible, got)
		}
	}
}

// Undo uses the backups from before an erasure only for a client that may write all keys.
func TestErasureHidesOlderBackups(t *testing.T) {
	h, b, _ := newOldMistake(t)
	b.do(kv.Command{Op: kv.OpEraseHistory})

	if got, want := backupChoice(t, h, "prefix=a/"), "history 8, create 0"; got != want {
		t.Errorf("the plan is %s, want %s", got, want)
	}
	const target = "/v1/undo?prefix=a/&revision=4"
	a := ask(t, h, "GET", target, "", strings.TrimSpace(asApp))
	if a.Status != http.StatusGone || !strings.Contains(a.Body, "the right to write all keys") {
		t.Errorf("a restricted token got %d %s, want a refusal that names the right", a.Status, a.Body)
	}
	if a := ask(t, h, "GET", target, "", strings.TrimSpace(asRoot)); !strings.Contains(a.Body, "second") {
		t.Errorf("root got %d %s, want the value from the backup", a.Status, a.Body)
	}
}
