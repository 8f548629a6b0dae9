package identity

import (
	"net"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// If a member rejects a leader that was added while the member was offline, the log message names both remedies.
func TestUnknownLeaderAdvice(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	conn, _ := net.Pipe()
	defer conn.Close()
	(&Listener{log: zap.New(core)}).logCertificateError(conn, errNotMember)
	for _, remedy := range []string{"transfer leadership", "--moved"} {
		hasRemedy := func(e observer.LoggedEntry) bool { return strings.Contains(e.Message, remedy) }
		if logs.Filter(hasRemedy).Len() != 1 {
			t.Errorf("the log is %v, want one message with %q", logs.All(), remedy)
		}
	}
}
