package core

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"pontoon/client"
	"pontoon/internal/testing/effort"
)

func TestMain(m *testing.M) {
	effort.IgnoreUserSettings()
	m.Run()
}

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

func TestConnectionErrorsGetHints(t *testing.T) {
	untrusted := httptest.NewTLSServer(nil)
	defer untrusted.Close()
	for url, want := range map[string]string{"http://127.0.0.1:0": "--endpoints", untrusted.URL: access} {
		c, err := client.New(client.Options{Endpoints: []string{url}, Timeout: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.Status(t.Context(), 0)
		if err == nil {
			t.Fatalf("the request to %s succeeded", url)
		}
		if got := Explain(err, nil); !strings.Contains(got.Error(), want) {
			t.Errorf("%q lacks the hint %q", got, want)
		}
	}
}

func TestCommandGivesUpOnlyWithoutACluster(t *testing.T) {
	for _, x := range []struct {
		line               string
		policy             Policy
		connected, givesUp bool
	}{
		{line: "get", givesUp: true},
		{line: "get", connected: true},
		{line: "get --endpoints 127.0.0.1:9121"},
		{line: "get --timeout 10s"},
		{line: "watch", policy: Policy{OutlastsOutages: true}},
	} {
		c := &Call{Command: &cobra.Command{Use: x.line}, policy: x.policy}
		c.Options = AddConnectionFlags(c.Command)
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
	for name, want := range map[string]bool{"watch": true, "get": false} {
		var stderr strings.Builder
		c := &Call{Command: &cobra.Command{Use: name}, Options: &client.Options{Endpoints: []string{"a:1"}}}
		c.policy.OutlastsOutages = want
		c.SetErr(&stderr)
		c.handleRetry(&client.Error{Detail: "certificate signed by unknown authority"})
		if strings.Contains(stderr.String(), access) != want {
			t.Errorf("%s warns: %q", name, stderr.String())
		}
	}
}

// During an outage, a command that keeps trying warns once a minute.
func TestKeepTrying(t *testing.T) {
	t.Setenv("PONTOON_ENDPOINTS", "unused:1")
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		c := NewCall(&cobra.Command{})
		c.Options = AddConnectionFlags(c.Command)
		c.SetErr(&stderr)
		if err := c.connect(); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		err := c.KeepTrying(t.Context(), func() error {
			if time.Since(began) < 150*time.Second {
				return &client.Error{Status: http.StatusServiceUnavailable}
			}
			return nil
		})
		if err != nil || strings.Count(stderr.String(), "\n") != 3 {
			t.Errorf("want three warnings, got %v, %q", err, stderr.String())
		}
	})
}

// A suggested command can be pasted into a shell, and contains no credentials.
func TestCommandLine(t *testing.T) {
	command := &cobra.Command{}
	AddConnectionFlags(command)
	err := command.ParseFlags([]string{"--endpoints=a:1,b:2", "--token=secret", "--user=me:secret", "--cacert=my ca.pem"})
	if err != nil {
		t.Fatal(err)
	}
	c := Call{connectionArgs: connectionArgs(command.Flags())}
	const want = `pontoon undo --prefix 'it'\''s/$HOME' --endpoints a:1,b:2 --ca 'my ca.pem'`
	if got := c.CommandLine("undo", "--prefix", "it's/$HOME"); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
