//go:build long

package process

import (
	"net/http"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/tests/internal/harness"
)

// The endpoint under test is the second one. The first one responds, so no program connects to another machine.
func TestExamplesNeedTLSOrExplicitHTTP(t *testing.T) {
	t.Parallel()
	member := harness.StartCluster(t, 1).Procs[1]
	member.Put("key", "value")
	const admin = `{"name":"admin","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`
	token := harness.Decode[api.Token](t, member.Want(http.StatusCreated, http.MethodPost, "/v1/tokens", admin).Body)
	local := strings.TrimPrefix(member.URL, "http://")
	for _, program := range exampleScripts() {
		t.Run(program.Language, func(t *testing.T) {
			example := exampleCommand(t, program.Language)
			for endpoint, accepted := range map[string]bool{
				"kv.invalid:9121":        false,
				"127.0.0.1.invalid:9121": false,
				"http://kv.invalid:9121": true,
				"localhost:9121":         true,
				"[::1]:9121":             true,
			} {
				env := []string{"PONTOON_ENDPOINTS=" + local + "," + endpoint, "PONTOON_TOKEN=" + token.Token}
				p := runExample(t, example, env, "get", "key")
				code := p.Wait()
				if (code == 0) != accepted || strings.Contains(p.Stderr(), "clear text") == accepted {
					t.Errorf("%s: exit code %d, want it to be accepted: %v\n%s", endpoint, code, accepted, p.Stderr())
				}
			}
		})
	}
}
