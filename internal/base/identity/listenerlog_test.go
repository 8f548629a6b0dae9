package identity

import (
	"net"
	"os"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A member cannot tell why a trusted certificate does not belong to any member. The log message refers to the manual
// instead of listing the remedies, because some of them are harmful in the wrong situation.
func TestUnknownCallerAdvice(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	conn, _ := net.Pipe()
	defer conn.Close()
	(&Listener{log: zap.New(core)}).logCertificateError(conn, errNotMember)
	const want = "rejected a certificate that is trusted but does not belong to a member; " + PeerTLSHint
	if logs.FilterMessage(want).Len() != 1 {
		t.Errorf("the log is %v, want the message %q", logs.All(), want)
	}

	page, err := os.ReadFile("../../../docs/reference/tls.md")
	must(t, err)
	heading := strings.Split(PeerTLSHint, `"`)[1]
	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, text := range []string{"cannot connect to a peer", "Transfer leadership", "PONTOON_MOVED"} {
		if !strings.Contains(section, text) {
			t.Errorf("the section %q is %q, want it to contain %q", heading, section, text)
		}
	}
}
