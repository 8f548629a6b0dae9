//go:build long

package process

import (
	"cmp"
	"net/http"
	"strconv"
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

func TestExamplesKeepLease(t *testing.T) {
	t.Parallel()
	member := harness.StartCluster(t, 1).Procs[1]
	env := []string{"PONTOON_ENDPOINTS=" + member.URL}
	for _, program := range exampleScripts() {
		t.Run(program.Language, func(t *testing.T) {
			example := exampleCommand(t, program.Language)
			for name, x := range map[string]struct{ query, value string }{
				"text":      {"?ttl=1h", "hellö\n"},
				"binary":    {"?ttl=1h", "\xff\x00"},
				"empty":     {"?ttl=1h", ""},
				"permanent": {"", `{"a":1,"lease":"7"}`},
			} {
				key := program.Language + "/" + name
				lease := member.Want(http.StatusCreated, http.MethodPut, "/v1/kv/"+key+x.query, x.value).Header.Get("Kv-Lease")
				runExample(t, example, env, "update", key, "sh", "-c", "cat; printf +").WantExit(0)

				list := harness.Decode[api.List](t, member.Want(http.StatusOK, http.MethodGet, "/v1/kv?prefix="+key, "").Body)
				e := list.Items[0]
				if string(e.Value) != x.value+"+" || strconv.FormatInt(e.Lease, 10) != cmp.Or(lease, "0") {
					t.Errorf("%s has the value %q and lease %d, want %q and lease %q", key, e.Value, e.Lease, x.value+"+", lease)
				}
			}
		})
	}
}
