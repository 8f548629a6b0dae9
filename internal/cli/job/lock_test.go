package job

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pontoon/internal/testing/clitest"
	"pontoon/internal/testing/fakemember"
)

func TestMain(m *testing.M) { clitest.Main(m) }

// If a lock stays taken, the command names its holder, and gives up after --wait.
func TestLockWait(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v1/watch":
			<-r.Context().Done()
		case r.Method == http.MethodGet:
			fmt.Fprint(w, `{"key":"l","value":"anna"}`)
		default:
			if ttl := r.URL.Query().Get("ttl"); ttl != "48h0m0s" {
				t.Errorf("the TTL is %s", ttl)
			}
			w.WriteHeader(http.StatusPreconditionFailed)
			fmt.Fprint(w, `{"code":"precondition_failed","outcome":"not_applied","status":412}`)
		}
	}))
	defer member.Close()
	for wait, want := range map[string]string{
		"0":   "taken by \"anna\"\n",
		"1ms": "taken by \"anna\"; waiting\npontoon: could not acquire the lock within 1ms\n",
	} {
		code, _, stderr := clitest.Execute(t.Context(), LockCommand(), "l", "--endpoints", member.URL, "--ttl=2d",
			"--wait", wait, "--", "true")
		if code != 4 || !strings.HasSuffix(stderr, want) {
			t.Errorf("--wait %s: exit code %d, %q", wait, code, stderr)
		}
	}
}

// The exit code shows that a lock was lost, even if the command has ended before a renewal could notice.
func TestLockLostBeforeRenewal(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/leases/") {
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, `{"code":"lease_not_found","outcome":"not_applied","status":404}`)
			return
		}
		fmt.Fprint(w, `{"lease":"5","mod_revision":7}`)
	}))
	defer member.Close()
	for _, script := range []string{"exit 0", "exit 4"} {
		code, _, stderr := clitest.Execute(t.Context(), LockCommand(), "l", "--endpoints", member.URL, "--ttl=1h", "--",
			"sh", "-c", script)
		if code != 1 || !strings.Contains(stderr, "lost the lock") {
			t.Errorf("%s: exit code %d, %q; want 1 and a message about the lost lock", script, code, stderr)
		}
	}
}
