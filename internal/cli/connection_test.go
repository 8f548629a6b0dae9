package cli

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spf13/cobra"

	"pontoon/client"
	"pontoon/internal/testing/fakemember"
)

func TestOnlyListener(t *testing.T) {
	server := httptest.NewServer(nil)
	defer server.Close()
	open := server.Listener.Addr().String()
	const closed = "127.0.0.1:0"
	for _, x := range []struct {
		addr   string
		others []string
		want   bool
	}{
		{open, []string{closed, closed}, true},
		{open, []string{closed, open}, false},
		{closed, []string{closed}, false},
	} {
		if got := onlyListener(x.addr, x.others); got != x.want {
			t.Errorf("%s and %s: %v", x.addr, x.others, got)
		}
	}
}

// explain recognizes the standard library's error messages.
func TestConnectionErrorsGetHints(t *testing.T) {
	untrusted := httptest.NewTLSServer(nil)
	defer untrusted.Close()
	for url, want := range map[string]string{"http://127.0.0.1:0": "--endpoints", untrusted.URL: access} {
		_, err := http.Get(url)
		if err == nil {
			t.Fatalf("the request to %s succeeded", url)
		}
		if got := explain(&client.Error{Detail: err.Error()}, nil); !strings.Contains(got.Error(), want) {
			t.Errorf("%q lacks the hint %q", got, want)
		}
	}
}

func TestCommandGivesUpOnlyWithoutACluster(t *testing.T) {
	for _, x := range []struct {
		line               string
		connected, givesUp bool
	}{
		{line: "get", givesUp: true},
		{line: "get", connected: true},
		{line: "get --endpoints 127.0.0.1:9121"},
		{line: "get --timeout 10s"},
		{line: "register"},
		{line: "watch"},
	} {
		c := &call{Command: &cobra.Command{Use: x.line}}
		c.options = connectionOptions(c.Command)
		c.SetErr(io.Discard)
		c.connected.Store(x.connected)
		if err := c.ParseFlags(strings.Fields(x.line)); err != nil {
			t.Fatal(err)
		}
		gaveUp := false
		c.giveUp = func(error) { gaveUp = true }
		c.handleRetry(&client.Error{})
		if gaveUp != x.givesUp {
			t.Errorf("%+v: gave up: %v", x, gaveUp)
		}
	}
}

// A command that never gives up shows the hint in its warning. Other commands show it in their final error.
func TestRetryWarningHasHint(t *testing.T) {
	for name, want := range map[string]bool{"register": true, "watch": true, "get": false} {
		var stderr strings.Builder
		c := &call{Command: &cobra.Command{Use: name}, options: &client.Options{Endpoints: []string{"a:1"}}}
		c.SetErr(&stderr)
		c.handleRetry(&client.Error{Detail: "certificate signed by unknown authority"})
		if strings.Contains(stderr.String(), access) != want {
			t.Errorf("%s warns: %q", name, stderr.String())
		}
	}
}

// The error for a backup or a CA file in UTF-16 names the cause. A CA file with a byte order mark is converted.
func TestWindowsEncodings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	for content, wantForCA := range map[string]string{
		"\xff\xfe{\x00}\x00": "contains no certificate",
		"\xfe\xff\x00{\x00}": "contains no certificate",
		"{\x00}\x00":         "UTF-16 without a byte order mark",
	} {
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		for want, args := range map[string][]string{"is in UTF-16": {"verify", file}, wantForCA: {"get", "k", "--ca", file}} {
			code, _, stderr := runCommand(t, args...)
			if code == 0 || !strings.Contains(stderr, want) {
				t.Errorf("%s with %q: exit code %d, %q; want an error with %q", args[0], content, code, stderr, want)
			}
		}
	}
}

// A watch logs in again when its token is rejected, and ends once the password is rejected too.
func TestWatchLogsInAgain(t *testing.T) {
	var logins atomic.Int32
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path != "/v3/auth/authenticate":
			http.Error(w, `{"status":401,"code":"unauthenticated","outcome":"not_applied"}`, http.StatusUnauthorized)
		case logins.Add(1) == 1:
			fmt.Fprint(w, `{"token":"expires"}`)
		default:
			http.Error(w, `{"code":3,"error":"authentication failed","message":"authentication failed"}`, http.StatusBadRequest)
		}
	}))
	defer member.Close()

	code, _, stderr := runCommand(t, "watch", "--user", "name:password", "--endpoints", member.URL)
	if code != 1 || logins.Load() != 2 || !strings.Contains(stderr, "wrong user name or password") {
		t.Errorf("exit code %d after %d logins, want 1 after the second has failed:\n%s", code, logins.Load(), stderr)
	}
}
