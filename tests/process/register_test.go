//go:build long

package process

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// These programs register the key that is named after their language, until their standard input is closed. Then they
// exit with code 7.
const (
	registerInPython = `import pontoon, sys
with pontoon.register("Python", "up"):
    sys.stdin.read()
sys.exit(7)`
	registerInJavaScript = `import { register } from "./pontoon.mjs"
await register("JavaScript", "up", () => process.stdin.toArray())
process.exitCode = 7`
)

// The command and the example programs react the same way to an outage, a deleted key, an edited key and
// rejected credentials.
func TestRegistrations(t *testing.T) {
	t.Parallel()
	harness.Need(t, "sh", "cat", "python3", "node")
	source, err := filepath.Abs("../../examples")
	harness.Must(t, err)
	s := harness.StartCluster(t, 1)
	env := []string{"PONTOON_ENDPOINTS=" + s.Procs[1].URL}
	commands := map[string][]string{
		"shell":      {s.Binary, "register", "shell", "up", "--timeout=1s", "--", "sh", "-c", "cat; exit 7"},
		"Python":     {"python3", "-Bc", registerInPython},
		"JavaScript": {"node", "--input-type=module", "-e", registerInJavaScript},
	}
	start := func(key string) (p *harness.Process, end func()) {
		cmd := harness.Command(source, env, commands[key][0], commands[key][1:]...)
		in, err := cmd.StdinPipe()
		harness.Must(t, err)
		p = harness.Run(t, cmd)
		return p, func() {
			harness.Must(t, in.Close())
			p.WantExit(7)
		}
	}
	waitForKey := func(key string) {
		poll.Until(t, "the key "+key, func() bool {
			a, err := s.Procs[1].Try(http.MethodGet, "/v1/kv/"+key, "")
			return err == nil && a.Body == "up"
		})
	}

	for key := range commands {
		_, end := start(key)
		waitForKey(key)
		end()
		s.Procs[1].Want(http.StatusNotFound, http.MethodGet, "/v1/kv/"+key, "")
	}

	s.Procs[1].Kill()
	programs := map[string]*harness.Process{}
	for key := range commands {
		p, end := start(key)
		defer end()
		programs[key] = p
	}
	for key := range commands { // a program can exit during the outage
		_, end := start(key)
		end()
	}
	waitForWarnings := func(text string) {
		for key, p := range programs {
			poll.Until(t, "a warning from "+key, func() bool { return strings.Contains(p.Stderr(), text) })
		}
	}
	waitForWarnings("trying")

	s.Start(1)
	for key := range commands {
		waitForKey(key)
		s.Procs[1].Want(http.StatusNoContent, http.MethodDelete, "/v1/kv/"+key, "")
	}
	for key := range commands {
		waitForKey(key)
		s.Procs[1].Put(key, "edited")
	}
	waitForWarnings("another client has overwritten the key")
	for key := range commands {
		s.Procs[1].Get(key, "edited")
		s.Procs[1].Want(http.StatusNoContent, http.MethodDelete, "/v1/kv/"+key, "")
	}
	for key := range commands {
		waitForKey(key)
	}

	// The programs have no token, so the first one locks them out until their keys have expired.
	created := s.Procs[1].Want(http.StatusCreated, http.MethodPost, "/v1/tokens",
		`{"name":"admin","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`)
	asAdmin := s.Procs[1].As(harness.Decode[api.Token](t, created.Body).Token)
	for key := range commands {
		poll.Until(t, "the expiry of "+key, func() bool {
			a, err := asAdmin.Try(http.MethodGet, "/v1/kv/"+key, "")
			return err == nil && a.Status == http.StatusNotFound
		})
	}
	asAdmin.CreateToken("anonymous", `{"prefix":"","access":"write"}`)
	for key := range commands {
		waitForKey(key)
	}
}

// If the key can never be registered, the program is stopped with its child processes, so that a supervisor notices.
func TestInvalidRegistrationStopsProgram(t *testing.T) {
	t.Parallel()
	harness.Need(t, "sh", "sleep")
	s := harness.StartCluster(t, 1)
	env := []string{"PONTOON_ENDPOINTS=" + s.Procs[1].URL}
	command := harness.Command(s.Dir, env, s.Binary, "register", strings.Repeat("k", 8000), "up", "--", "sh", "-c", "sleep 600 & wait")
	harness.Run(t, command).WantFailure(1, "terminated sh")
}
