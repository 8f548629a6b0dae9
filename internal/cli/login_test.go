package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"pontoon/internal/testing/clitest"
)

// withLogins returns a user whose member accepts only the latest login, and a function that makes this login expire.
func withLogins(u clitest.User) (clitest.User, func()) {
	member, err := url.Parse(u.Endpoint)
	if err != nil {
		u.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(member)
	var valid atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v3/auth/authenticate":
			fmt.Fprintf(w, `{"token":"%d"}`, valid.Load())
		case r.Header.Get("Authorization") != fmt.Sprint("Bearer ", valid.Load()):
			http.Error(w, `{"status":401,"code":"unauthenticated","outcome":"not_applied"}`, http.StatusUnauthorized)
		default:
			r.Header.Del("Authorization")
			proxy.ServeHTTP(w, r)
		}
	}))
	u.Cleanup(server.Close)
	return userAt(u.T, server.URL), func() { valid.Add(1) }
}

func TestLoginExpiresAtPrompt(t *testing.T) {
	t.Parallel()
	direct := newUser(t)
	file := clitest.OneWord(filepath.Join(t.TempDir(), "backup"))
	direct.Succeed("put p/a 1", "backup "+file)
	u, expire := withLogins(direct)
	for _, command := range []string{
		"apply" + directory(t, map[string]string{"a": "2"}),
		"undo --change 3",
		"put p/a", // it waits for the value
		"restore " + file + " --prefix p/ --overwrite",
		"put p/a",
		"restore " + file,
		"history --erase",
	} {
		u.RunWith(clitest.Answer(expire, "y"), command+" --user me:secret", "<nil>$")
	}
	u.RunWith(strings.NewReader(""), "get p/a --user me:secret", "^1 <nil>")
}
