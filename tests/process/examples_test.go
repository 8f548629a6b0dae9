package tests

import (
	"cmp"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"pontoon/examples"
)

// exampleCommand returns the command that runs the example program for a language. It skips the test if the language is
// not installed. Programs in Java and Go are compiled once, for all tests.
func exampleCommand(t *testing.T, language string) []string {
	t.Helper()
	program(t) // creates the directory for the compiled programs
	source, err := filepath.Abs("../examples")
	if err != nil {
		t.Fatal(err)
	}
	compiled.Lock()
	defer compiled.Unlock()
	if command := compiled.commands[language]; command != nil {
		return command
	}
	var command []string
	switch language {
	case "curl":
		runTool(t, "curl", "--version")
		command = []string{"bash", source + "/pontoon.sh"}
	case "Python":
		command = []string{"python3", source + "/pontoon.py"}
	case "JavaScript":
		command = []string{"node", source + "/pontoon.mjs"}
	case "Java":
		runTool(t, "javac", "--release", "11", "-d", built.dir, source+"/Pontoon.java")
		command = []string{"java", "-XX:TieredStopAtLevel=1", "-cp", built.dir, "Pontoon"}
	case "Go":
		binary := filepath.Join(built.dir, "example")
		runTool(t, "go", "build", "-o", binary, source+"/go/pontoon.go")
		command = []string{binary}
	default:
		t.Fatalf("no test runs the program for %s", language)
	}
	if _, err := exec.LookPath(command[0]); err != nil {
		t.Skipf("needs %s: %v", command[0], err)
	}
	if compiled.commands == nil {
		compiled.commands = map[string][]string{}
	}
	compiled.commands[language] = command
	return command
}

var compiled struct {
	sync.Mutex
	commands map[string][]string
}

// runExample starts the example program for a language in dir.
func runExample(t *testing.T, language, dir string, env []string, args ...string) *process {
	t.Helper()
	command := append(exampleCommand(t, language), args...)
	return launchCommand(t, dir, append(env, "http_proxy=http://127.0.0.1:1"), exec.Command(command[0], command[1:]...), command)
}

// The example programs work, even though a member is down.
func TestLongExamples(t *testing.T) {
	t.Parallel()
	s, endpoints := clusterWithMemberDown(t)
	env := []string{"PONTOON_ENDPOINTS=" + strings.Join(endpoints, ",")}
	s.nodes[2].put("app/greeting", "hellö")
	shared := t.TempDir()
	t.Run("languages", func(t *testing.T) {
		for _, p := range examples.Programs() {
			t.Run(p.Language, func(t *testing.T) {
				t.Parallel()
				start := func(args ...string) *process { return runExample(t, p.Language, t.TempDir(), env, args...) }
				get := start("get", "app/greeting")
				if code := get.wait(); code != 0 || get.stdout.String() != "hellö" {
					t.Errorf("get: exit code %d, %q, %s", code, get.stdout.String(), get.stderr.String())
				}
				if code := start("get", "nothing").wait(); code != 1 {
					t.Errorf("get of a key that does not exist: exit code %d, want 1", code)
				}

				// mkdir fails if another process has the lock, too.
				inside := `cd "$0" && mkdir inside && echo "$PONTOON_FENCE" >>fences && rmdir inside && exit 3`
				command := []string{"lock", "locks/a b", "sh", "-c", inside, shared}
				for _, lock := range []*process{start(command...), start(command...)} {
					if code := lock.wait(); code != 3 {
						t.Errorf("lock: exit code %d, want 3, that of the command\n%s", code, lock.stderr.String())
					}
				}

				key := "watched/" + p.Language
				args := []string{"watch", key}
				if p.Language == "curl" {
					args = append(args, "file", "cat", "file")
				}
				watch := start(args...)
				for _, value := range []string{"1st", "2nd"} {
					s.nodes[2].put(key, value)
					waitFor(t, "the watch to show "+value, func() bool { return strings.Contains(watch.stdout.String(), value) })
				}
			})
		}
	})
	fences := strings.Fields(docPage(t, filepath.Join(shared, "fences")))
	increases := func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b)) }
	if len(fences)%2 != 0 || !slices.IsSortedFunc(fences, increases) {
		t.Errorf("the fencing tokens of the locks are %v; want two for each language, each greater than the last", fences)
	}
}

// Services register and deregister.
func TestExamplesRegister(t *testing.T) {
	t.Parallel()
	_, endpoints := clusterWithMemberDown(t)
	env := []string{"PONTOON_ENDPOINTS=" + strings.Join(endpoints, ",")}
	watch := runExample(t, "Python", t.TempDir(), env, "watch", "services/")
	shows := func(text string) {
		t.Helper()
		waitFor(t, "the watch to show "+text, func() bool { return strings.HasSuffix(watch.stdout.String(), text+"\n") })
	}
	shows("{}")
	for _, language := range []string{"Python", "curl"} {
		p := runExample(t, language, t.TempDir(), env, "register", "services/"+language, "@up")
		shows(`{"services/` + language + `": "@up"}`)
		p.stop()
		shows("{}")
	}
}

// A watch resumes where it was interrupted. If the changes since then are no longer available, it starts over.
func TestLongExamplesResume(t *testing.T) {
	t.Parallel()
	responses := []struct {
		lastEventID string
		status      int
		lines       string
	}{
		{"", 200, `{"revision":5,"events":[{"type":"put","entry":{"key":"a","value":"1"}}],"initial":true,"more":true}
			{"revision":5,"events":[{"type":"put","entry":{"key":"b","value":"1"}}],"initial":true}`},
		{"5", 200, `{"revision":6,"events":[{"type":"delete","entry":{"key":"a"}}]}
			{"revision":7,"progress":true}`},
		{"7", 200, `{"revision":7,"compacted":true,"compact_revision":9}`},
		{"", 200, `{"revision":10,"events":[{"type":"put","entry":{"key":"c","value":"1"}}],"initial":true}`},
		{"10", 410, `{}`},
		{"", 200, `{"revision":20,"events":[{"type":"put","entry":{"key":"d","value":"1"}}],"initial":true}`},
	}
	for _, language := range []string{"Python", "JavaScript", "Go"} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			var requests atomic.Int32
			member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				i := int(requests.Add(1)) - 1
				if i >= len(responses) {
					<-r.Context().Done()
					return
				}
				if got := r.Header.Get("Last-Event-ID"); got != responses[i].lastEventID {
					t.Errorf("request %d resumes after revision %q, want %q", i, got, responses[i].lastEventID)
				}
				w.WriteHeader(responses[i].status)
				fmt.Fprintln(w, strings.ReplaceAll(responses[i].lines, "\t", ""))
			}))
			defer member.Close()
			p := runExample(t, language, t.TempDir(), []string{"PONTOON_ENDPOINTS=" + member.URL}, "watch", "")
			want := `{"a":"1","b":"1"} {"b":"1"} {"c":"1"} {"d":"1"}`
			waitFor(t, "the watch to show "+want, func() bool {
				return strings.Join(strings.Fields(strings.NewReplacer(": ", ":", ", ", ",").Replace(p.stdout.String())), " ") == want
			})
			p.crash() // before the server waits for its connection
		})
	}
}

// If a lock is lost, its command is killed.
func TestLongExamplesLostLock(t *testing.T) {
	t.Parallel()
	for _, p := range examples.Programs() {
		t.Run(p.Language, func(t *testing.T) {
			t.Parallel()
			member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/v1/leases/") {
					w.WriteHeader(http.StatusNotFound)
					return
				}
				w.Header().Set("ETag", `"7"`)
				w.Header().Set("Kv-Lease", "1")
				w.WriteHeader(http.StatusCreated)
			}))
			defer member.Close()
			env := []string{"PONTOON_ENDPOINTS=" + member.URL}
			if code := runExample(t, p.Language, t.TempDir(), env, "lock", "a", "sleep", "1000").wait(); code == 0 {
				t.Error("exit code 0")
			}
		})
	}
}

// The example programs also work with TLS and a token. After an outage, a service is registered again.
func TestLongExamplesWithToken(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	secret := s.newSecret()
	s.start(1)
	ca, token := filepath.Join(s.dir, "ca.pem"), strings.TrimSpace(s.output("token", "--secret-file", secret))
	if err := os.WriteFile(ca, []byte(s.output("ca", "--secret-file", secret)), 0o600); err != nil {
		t.Fatal(err)
	}
	env := []string{"PONTOON_ENDPOINTS=" + strings.TrimPrefix(s.nodes[1].url, "https://"), "PONTOON_CA=" + ca}
	for _, program := range examples.Programs() {
		t.Run(program.Language, func(t *testing.T) {
			for token, want := range map[string]int{token: 3, "ptn_x": 1} {
				p := runExample(t, program.Language, s.dir, append(env, "PONTOON_TOKEN="+token), "lock", "job", "sh", "-c", "exit 3")
				if code := p.wait(); code != want || want == 1 && p.stderr.String() == "" {
					t.Errorf("with token %s: exit code %d, want %d: %s", token, code, want, p.stderr.String())
				}
			}
		})
	}

	python := exampleCommand(t, "Python")[1]
	quick := filepath.Join(s.dir, "quick.py") // with a short TTL, so that a short outage exceeds it
	text := strings.Replace(docPage(t, python), "TTL = 10 ", "TTL = 1 ", 1)
	if err := os.WriteFile(quick, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	registered := func(before string) (etag string) {
		waitFor(t, "the service", func() bool {
			a, err := s.nodes[1].as(token).try("GET", "/v1/kv/services/a", "")
			if err != nil || a.status != 200 {
				return false
			}
			etag = a.header.Get("ETag")
			return etag != before
		})
		return etag
	}
	args := []string{quick, "register", "services/a", "up"}
	p := launchCommand(t, s.dir, append(env, "PONTOON_TOKEN="+token), exec.Command("python3", args...), args)
	before := registered("")
	s.nodes[1].crash()
	waitFor(t, "the service to report that it lost its registration", func() bool {
		return strings.Contains(p.stderr.String(), "not registered")
	})
	s.start(1)
	registered(before)
	p.stop()
	waitFor(t, "the service's key to be deleted", func() bool { // immediately, or when its lease expires
		a, err := s.nodes[1].as(token).try("GET", "/v1/kv/services/a", "")
		return err == nil && a.status == 404
	})
}
