package transport

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/logging"
	"pontoon/internal/testing/poll"
)

// Even at debug level, a peer cannot trigger the messages that make Bitnami's script delete the data directory.
func TestLogForLaunchers(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	e := newEndWith(t, 1, Config{Log: zap.New(core)})
	foreign, confused := newEnd(t, 2), newEnd(t, 3)
	foreign.ClusterID = 9
	gone := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Server-Version", version)
		w.WriteHeader(http.StatusGone)
	}))
	t.Cleanup(gone.Close)
	e.AddPeer(2, []string{foreign.url})
	e.AddPeer(4, []string{gone.URL})
	confused.AddPeer(5, []string{e.url})
	<-e.sendSnapshot(snapMessage(2, 1))

	for _, text := range []string{"the cluster IDs differ", "meant for another member", "says that this member was removed"} {
		poll.Until(t, "a line with "+text, func() bool { return strings.Contains(fmt.Sprint(logs.All()), text) })
	}
	for _, line := range logs.All() {
		text := fmt.Sprint(line.Message, line.ContextMap())
		if strings.Contains(text, "ID mismatch") || strings.Contains(text, logging.Removed) {
			t.Fatalf("logged %s, want none of the messages that make launchers delete data", text)
		}
	}
}

func TestLogsConnections(t *testing.T) {
	quietCore, quietLogs := observer.New(zap.InfoLevel)
	core, logs := observer.New(zap.InfoLevel)
	a := newEndWith(t, 1, Config{Log: zap.New(core), LogsConnections: true})
	b := newEndWith(t, 2, Config{Log: zap.New(quietCore)})
	a.AddPeer(2, []string{b.url})
	b.AddPeer(1, []string{a.url})
	poll.Until(t, "the lines about all four streams", func() bool { return logs.FilterMessage(logging.Connected).Len() >= 4 })
	if lines := quietLogs.All(); len(lines) > 0 {
		t.Errorf("without LogsConnections, the log has %v, want nothing", lines)
	}
}
