package identity

import (
	"slices"
	"strings"
	"testing"

	"pontoon/internal/base/config"
)

// A certificate can contain only ASCII names.
func TestHostsAreASCII(t *testing.T) {
	c, err := config.Parse(nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	usual := hosts(&c)
	for name, want := range map[string]string{
		"Büro-PC": "xn--bro-pc-3ya",
		"Büro PC": "",
		"my_Host": "my_Host",
	} {
		c.AllowedHosts = []string{name}
		added := slices.DeleteFunc(hosts(&c), func(host string) bool { return slices.Contains(usual, host) })
		if got := strings.Join(added, " "); got != want {
			t.Errorf("the name %q becomes %q, want %q", name, got, want)
		}
	}
}
