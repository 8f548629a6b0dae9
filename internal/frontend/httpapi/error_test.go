package httpapi

import (
	"strings"
	"testing"
)

// Only a request that asks for them gets the hints for commands: declared ones, specific ones, and those within others.
func TestHintsForCommands(t *testing.T) {
	const protected = `{"key":"k","value":"","protected":true}`
	s := newTokenStore(t, false)
	s.do(put("folder/k", "v"))
	for _, x := range []struct{ call, body, http, commands string }{
		{"GET /v1/kv/missing", "", "create it with PUT", "pontoon ls lists the existing keys"},
		{"GET /v1/kv/folder", "", "GET /v1/kv?prefix=folder%2F", "this is a folder; pontoon ls lists its keys"},
		{"GET /v1/tokens/missing", "", "GET /v1/tokens lists all tokens", "pontoon token list lists all tokens"},
		{"GET /v1/unknown", "", "/v1/kv/v1/unknown", "not older than this command"},
		{"POST /v1/kv", protected, "allow_anonymous=true", "--allow-anonymous"},
	} {
		method, target, _ := strings.Cut(x.call, " ")
		for header, want := range map[string]string{
			"Kv-Other: commands": x.http,
			"Kv-Hints: unknown":  x.http,
			"Kv-Hints: commands": x.commands,
		} {
			hint := problemOf(t, ask(t, s, method, target, x.body, "Accept: application/json", header)).Hint
			if !strings.HasSuffix(hint, want) {
				t.Errorf("%s with %s: the hint is %q, want it to end with %q", x.call, header, hint, want)
			}
		}
	}
}
