package tests

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/client"
)

// lastRelease is the commit or tag of the last release: 0.2.0, which has no tag.
const lastRelease = "706d9f9"

var upgradeFrom = flag.String("upgrade.from", lastRelease,
	"TestLongUpgrade, TestSoak: the `commit` of the old version; empty: the current source")

// A cluster is upgraded to the next version member by member, downgraded, and upgraded again, and no write fails. The
// next version is the current source with one more command. Its members write this command once all members support it.
func TestLongUpgrade(t *testing.T) {
	t.Parallel()
	before, next := oldProgram(t), editedProgram(t, nextEdits...)
	s := newCluster(t, 3, 0)
	secret := s.newSecret() // members of both versions must accept each other's certificates
	s.via.Transport = bearer{strings.TrimSpace(s.output("token", "--secret-file", secret)), s.via.Transport}
	s.binary = before
	s.start(1, 2, 3)
	st, err := s.nodes[1].status()
	if err != nil {
		t.Fatal(err)
	}
	l := s.load(1, 2, 3)
	l.addLibraryWriters(client.Options{
		Endpoints: []string{s.nodes[1].url, s.nodes[2].url, s.nodes[3].url}, SecretFile: secret,
	})
	move := func(binary string, flags ...string) {
		s.binary = binary
		for id := 1; id <= 3; id++ {
			s.nodes[id].stop()
			s.spawn(id, flags...).ready()
			l.waitForWrites(20)
		}
	}
	unchanged := func() {
		for id, p := range s.nodes {
			now, err := p.status()
			if err != nil || now.Level != st.Level || strings.Contains(p.stderr.String(), nextWrites) {
				t.Fatalf("member %d: level %d, want %d; %v; its log:\n%s", id, now.Level, st.Level, err, p.stderr.String())
			}
		}
	}
	move(next, "--max-level", strconv.Itoa(st.Level))
	unchanged()
	move(before)
	unchanged()
	move(next)
	waitFor(t, "the next level on all members, and a write with the new command", func() bool {
		writes := false
		for _, p := range s.nodes {
			if now, err := p.status(); err != nil || now.Level == st.Level {
				return false
			}
			writes = writes || strings.Contains(p.stderr.String(), nextWrites)
		}
		return writes
	})
	l.waitForWrites(100)

	// From now on, the old version cannot start with this data, and reports this before it changes anything.
	s.nodes[1].stop()
	s.binary = before
	badStart{1, fmt.Sprintf(" level %d; ", st.Level)}.check(t, s.spawn(1)) // the rest differs between releases
	s.binary = next
	s.start(1)
	l.checkNoFailures("upgrades")
	l.verify()
}

// oldProgram builds the version that members are upgraded from, and returns its path.
func oldProgram(t *testing.T) string {
	t.Helper()
	if *upgradeFrom == "" {
		return program(t)
	}
	dir := t.TempDir()
	archive := exec.Command("sh", "-c", `git archive "${0}" | tar -x -C "$1"`, *upgradeFrom, dir)
	archive.Dir = ".."
	if out, err := archive.CombinedOutput(); err != nil {
		t.Fatalf("could not read the source of %s: %v\n%s", *upgradeFrom, err, out)
	}
	return build(t, dir)
}

// A rejected membership change returns the same error to clients, whichever version the leader runs. The client's
// member runs the other version, and forwards the change to the leader.
func TestLongErrorsBetweenReleases(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 1)
	s.binary = oldProgram(t)
	s.spawn(1)
	s.binary = ""
	s.start(2, 3)
	s.nodes[1].ready()
	learner := fmt.Sprintf(`{"id":4,"peer_url":%q,"learner":true}`, s.peers[3])
	s.nodes[1].want(http.StatusCreated, http.MethodPost, "/v1/members", learner)
	s.nodes[3].crash()
	for _, leader := range []int{1, 2} {
		toLeader := fmt.Sprintf(`{"to":%d}`, leader)
		waitFor(t, fmt.Sprintf("member %d to lead", leader), func() bool {
			a, err := s.nodes[leader].try(http.MethodPost, "/v1/leader", toLeader)
			return err == nil && a.status == http.StatusNoContent && s.leader() == leader
		})
		for _, x := range []struct {
			method, path, body string
			code               api.Code // empty: success
		}{
			{http.MethodPost, "/v1/leader", toLeader, ""},
			{http.MethodPost, "/v1/leader", `{"to":4}`, api.CodeTransferRefused},
			{http.MethodDelete, "/v1/members/1", "", api.CodeQuorumAtRisk},
			{http.MethodPost, "/v1/members", learner, api.CodeMemberExists}, // nothing to change
			{http.MethodPost, "/v1/members", fmt.Sprintf(`{"id":9,"peer_url":%q}`, s.peers[0]), api.CodeMemberExists},
			{http.MethodPut, "/v1/members/99", `{"peer_url":"http://127.0.0.1:1"}`, api.CodeMemberNotFound},
			{http.MethodPost, "/v1/members/4/promote", "", api.CodePreconditionFailed},
		} {
			status := http.StatusNoContent
			if x.code != "" {
				status = x.code.Status()
			}
			a := s.nodes[3-leader].mustSend(t, x.method, x.path, x.body, "")
			var e api.Error
			if x.code != "" {
				if err := json.Unmarshal([]byte(a.body), &e); err != nil {
					t.Errorf("%s %s: %v", x.method, x.path, err)
				}
			}
			if a.status != status || e.Code != x.code || x.code != "" && e.Outcome != api.OutcomeNotApplied {
				t.Errorf("leader %d, %s %s %s: %d %s, want %d %s",
					leader, x.method, x.path, x.body, a.status, a.body, status, x.code)
			}
		}
	}
}

// nextWrites is logged by a member that writes the new command.
const nextWrites = "writes the new command"

// edit replaces the only match of a regular expression in a source file.
type edit struct{ file, before, after string }

// nextEdits turn the current source into the next version, which has another number for puts.
var nextEdits = []edit{
	{"../internal/membership/table.go", `(?m)^(const Level = \d+)$`, `$1 + 1`},
	{"../kv/command.go", `(?m)^(var newestOps = .*)\}$`, `$1, 99}`},
	{"../kv/codec.go", `(?m)^func \(m \*Command\) code\(c \*coder\) \{\n\tnumber\(c, &m.Op\)$`, `${0}
	if m.Op == 99 {
		m.Op = OpPut
	}`},
	{"../kvstore.go", `(?m)^\tp := proposal.New\(c\)$`, `
	if c.Op == kv.OpPut && s.node.Table().Level() >= (&kv.Command{Op: 99}).Level() {
		c.Op = 99
		s.node.limited.Error("` + nextWrites + `")
	}
${0}`},
}

// editedProgram builds the program with edits, and returns its path. It does not change the source files: the compiler
// reads the edited ones through an overlay.
func editedProgram(t *testing.T, edits ...edit) string {
	t.Helper()
	dir, replace := t.TempDir(), map[string]string{}
	for i, e := range edits {
		file, err := filepath.Abs(e.file)
		if err != nil {
			t.Fatal(err)
		}
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		before := regexp.MustCompile(e.before)
		if n := len(before.FindAll(source, -1)); n != 1 {
			t.Fatalf("%s has %d matches for %s, want 1: update the edit", e.file, n, e.before)
		}
		replace[file] = filepath.Join(dir, fmt.Sprint(i, ".go"))
		if err := os.WriteFile(replace[file], before.ReplaceAll(source, []byte(e.after)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return build(t, "..", "-overlay", filepath.Join(dir, "overlay.json"))
}

// build builds the program from its source in dir, and returns its path.
func build(t *testing.T, dir string, flags ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pontoon")
	cmd := exec.Command("go", append(append([]string{"build", "-o", path}, flags...), ".")...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

var keepRelease = flag.Bool("release.keep", false,
	"TestReleasedData: first store a data directory of this version, which all later versions must be able to read")

// This version can read the data of every release: testdata has the data directory of one member, its secret, and its
// responses. To add those of this version, run make release-data, and repeat it if a format changes before the release.
// Do not change them after the release.
func TestReleasedData(t *testing.T) {
	const releases = "testdata/releases"
	if *keepRelease {
		writeRelease(t, releases)
	}
	dirs, err := os.ReadDir(releases)
	if err != nil || len(dirs) == 0 {
		t.Fatalf("found no data of a release: %v", err)
	}
	for _, d := range dirs {
		t.Run(d.Name(), func(t *testing.T) {
			t.Parallel()
			dir := filepath.Join(releases, d.Name())
			var want []releaseAnswer
			if err := json.Unmarshal([]byte(docPage(t, filepath.Join(dir, "answers.json"))), &want); err != nil {
				t.Fatal(err)
			}
			s := newCluster(t, 1, 0)
			secret := s.useSecret(docPage(t, filepath.Join(dir, "cluster.secret")))
			copyFiles(t, filepath.Join(dir, "data"), s.data(1))
			segments, err := filepath.Glob(filepath.Join(s.data(1), "wal", "*.wal"))
			for _, path := range segments {
				err = errors.Join(err, os.Truncate(path, 64_000_000)) // copyFiles omitted the preallocated space
			}
			if err != nil {
				t.Fatal(err)
			}
			s.start(1)
			root := s.nodes[1].as(strings.TrimSpace(s.output("token", "--secret-file", secret)))
			for i, got := range releaseAnswers(t, root, docPage(t, filepath.Join(dir, "web.token"))) {
				if !includes(any(got.Body), any(want[i].Body)) || got.Status != want[i].Status || got.ETag != want[i].ETag {
					t.Errorf("got  %+v\nwant %+v", got, want[i])
				}
			}
			root.put("later", "by this version")
		})
	}
}

// releaseCalls write everything that a data directory can contain. They are sent before a snapshot, and again after it.
var releaseCalls = []struct{ method, target, body, once string }{
	{"PUT", "/v1/kv/text", "one", ""},
	{"PUT", "/v1/kv/text", "two", ""},
	{"PUT", "/v1/kv/%00%ff%2F", "\x00\xff", ""},
	{"PUT", "/v1/kv/empty", "", ""},
	{"PUT", "/v1/kv/gone", "soon", ""},
	{"DELETE", "/v1/kv/gone", "", ""},
	{"PUT", "/v1/kv/year?ttl=8760h", "with a lease of its own", ""},
	{"PUT", "/v1/kv/once", "under a key", "release"},
	{"POST", "/v1/txn", `{
		"if":[{"key":"text","value":"two"}],
		"then":[{"put":{"key":"txn/a","value":"1"}},{"put":{"key":"txn/b","value":"2"}},{"delete":{"key":"empty"}}]
	}`, ""},
	{"POST", "/v1/kv", `{"key":"import/a","value":"1"}` + "\n" + `{"key":"import/b","value":"2"}`, ""},
	{"DELETE", "/v1/kv?prefix=import/", "", ""},
	{"POST", "/v1/members", `{"id":7,"peer_url":"http://127.0.0.1:1","learner":true}`, ""},
	{"DELETE", "/v1/members/7", "", ""},
	{"POST", "/v1/tokens", `{"name":"gone","grants":[{"prefix":"","access":"read"}],"ttl":"24h"}`, ""},
	{"DELETE", "/v1/tokens/gone", "", ""},
	// Requests to etcd's API, with keys and values in base64:
	{"POST", "/v3/lease/grant", `{"ID":"77","TTL":"31536000"}`, ""},
	{"POST", "/v3/kv/put", `{"key":"ZXRjZC9h","value":"MQ==","lease":"77"}`, ""},
	{"POST", "/v3/kv/txn", `{
		"compare":[{"key":"ZXRjZC9h","target":"VALUE","result":"EQUAL","value":"MQ=="}],
		"success":[
			{"requestRange":{"key":"ZXRjZC9h"}},
			{"requestTxn":{"success":[{"requestPut":{"key":"ZXRjZC9i","value":"Mg=="}}]}}
		]
	}`, ""},
	{"POST", "/v3/kv/deleterange", `{"key":"ZXRjZC9i"}`, ""},
	{"POST", "/v3/kv/compaction", `{"revision":"3"}`, ""},
}

// releaseAnswer is a member's response to a request.
type releaseAnswer struct {
	Call   string
	Status int
	ETag   string         `json:",omitempty"`
	Body   map[string]any `json:",omitempty"` // only of a 200; without times
}

// releaseTimes matches JSON fields that depend on the current time.
var releaseTimes = regexp.MustCompile(`,"(expires|remaining)":("[^"]*"|[\d.]+)`)

// releaseAnswers returns responses that show a member's data: its keys, history, leases, tokens, results stored for
// idempotency keys, and removed members. web is the token named web.
func releaseAnswers(t *testing.T, p *process, web string) (all []releaseAnswer) {
	t.Helper()
	for _, x := range []struct{ method, target, body, once string }{
		{"GET", "/v1/kv", "", ""},
		{"GET", "/v1/kv/text?history=10", "", ""},
		{"GET", "/v1/leases", "", ""},
		{"PUT", "/v1/kv/once", "under a key", "release"},
		{"POST", "/v1/members", `{"id":7,"peer_url":"http://127.0.0.1:1"}`, ""},
		{"GET", "/v1/tokens", "", ""},
		{"GET", "/v1/whoami", "", ""}, // with the token web
	} {
		if x.target == "/v1/whoami" {
			p = p.as(web)
		}
		a := p.mustSend(t, x.method, x.target, x.body, x.once)
		answer := releaseAnswer{Call: x.method + " " + x.target, Status: a.status, ETag: a.header.Get("ETag")}
		if a.status == http.StatusOK {
			if err := json.Unmarshal(releaseTimes.ReplaceAll([]byte(a.body), nil), &answer.Body); err != nil {
				t.Fatalf("%s: %v", a.body, err)
			}
		}
		all = append(all, answer)
	}
	return all
}

// includes reports whether got equals want, except that objects in got may have more fields.
func includes(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		got, ok := got.(map[string]any)
		for name := range want {
			ok = ok && includes(got[name], want[name])
		}
		return ok
	case []any:
		got, ok := got.([]any)
		return ok && slices.EqualFunc(got, want, includes)
	}
	return got == want
}

// mustSend sends a request, with an idempotency key unless once is empty, and returns the response in JSON.
func (p *process) mustSend(t *testing.T, method, target, body, once string) reply {
	t.Helper()
	headers := []string{"Accept", "application/json"}
	if once != "" {
		headers = append(headers, "Idempotency-Key", once)
	}
	a, err := p.send(t.Context(), method, target, body, headers...)
	if err != nil {
		t.Fatalf("%s %s: %v", method, target, err)
	}
	return a
}

// writeRelease stores a data directory of this version under its version number.
func writeRelease(t *testing.T, releases string) {
	t.Helper()
	etcd := fmt.Sprintf("127.0.0.1:%d", freePorts(t, 1)[0])
	s := newCluster(t, 1, 0, "--snapshot-entries", "30", "--listen-etcd", etcd)
	secret := s.newSecret()
	s.start(1)
	root := strings.TrimSpace(s.output("token", "--secret-file", secret))
	p, byEtcd := s.nodes[1].as(root), s.nodes[1].as(root)
	byEtcd.url = "https://" + etcd
	var web api.Token
	a := p.mustSend(t, "POST", "/v1/tokens", `{"name":"web","grants":[{"prefix":"text","access":"write"}]}`, "")
	if json.Unmarshal([]byte(a.body), &web) != nil || web.Token == "" {
		t.Fatalf("could not create a token: %d %s", a.status, a.body)
	}
	for {
		for _, x := range releaseCalls {
			to := p
			if strings.HasPrefix(x.target, "/v3/") {
				to = byEtcd
			}
			if a := to.mustSend(t, x.method, x.target, x.body, x.once); a.status >= 500 {
				t.Fatalf("%s %s: %d %s", x.method, x.target, a.status, a.body)
			}
		}
		if st, err := p.status(); err != nil {
			t.Fatal(err)
		} else if st.SnapshotIndex > 1 && st.AppliedIndex > st.SnapshotIndex+5 {
			break
		}
	}
	st, err := p.status()
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(releases, st.Version)
	answers, err := json.MarshalIndent(releaseAnswers(t, p, web.Token), "", "\t")
	s.nodes[1].stop()
	if err = errors.Join(err, os.RemoveAll(dir)); err != nil {
		t.Fatal(err)
	}
	copyFiles(t, s.data(1), filepath.Join(dir, "data"))
	for name, text := range map[string]string{
		"answers.json":   string(answers) + "\n",
		"cluster.secret": docPage(t, secret),
		"web.token":      web.Token,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// copyFiles copies a data directory, except for the space that is preallocated for the log.
func copyFiles(t *testing.T, from, to string) {
	t.Helper()
	err := filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || strings.HasSuffix(path, ".tmp") || d.Name() == "LOCK" {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if strings.HasSuffix(path, ".wal") {
			b = bytes.TrimRight(b, "\x00")
		}
		name := filepath.Join(to, strings.TrimPrefix(path, from))
		return errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, b, 0o600))
	})
	if err != nil {
		t.Fatal(err)
	}
}
