package config

import (
	"strings"
	"testing"

	"pontoon/internal/base/flagname"
)

// These settings decide who can access a member, so none may change by accident.
func TestBehavior(t *testing.T) {
	pontoon := Behavior{}
	etcd := Behavior{
		OptionalTokens:   true,
		PublicMetrics:    true,
		V1OnEtcdPorts:    true,
		TLSByScheme:      true,
		MembersFromDisk:  true,
		LogsConnections:  true,
		RootAcceptsOwner: true,
		anyHost:          true,
		capsDataLimit:    true,
		nestsDataDir:     true,
		Names:            flagname.Etcd,
	}
	type protection struct{ anonymous, tokens, clientTLS, peerTLS bool }
	const (
		httpsClients = "--listen-client-urls=https://a:1 --cert-file=c --key-file=k --trusted-ca-file=a"
		httpsPeers   = "--listen-peer-urls=https://a:2 --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a"
	)
	for _, want := range []struct {
		args       string
		behavior   Behavior
		protection protection
	}{
		{"", pontoon, protection{}},
		{"--listen-etcd=localhost:2379", pontoon, protection{}},
		{"--insecure", pontoon, protection{anonymous: true}},
		{"--secret-file=s", pontoon, protection{tokens: true, clientTLS: true, peerTLS: true}},
		{"--secret-file=s --insecure", pontoon, protection{anonymous: true, clientTLS: true, peerTLS: true}},
		{"--cert=c --key=k --ca=a", pontoon, protection{tokens: true, clientTLS: true, peerTLS: true}},
		{"etcd", etcd, protection{anonymous: true}},
		{"etcd " + httpsClients, etcd, protection{anonymous: true, clientTLS: true}},
		{"etcd " + httpsPeers, etcd, protection{anonymous: true, peerTLS: true}},
	} {
		c, err := Parse(strings.Fields(want.args), nil)
		if err != nil {
			t.Fatalf("%q: %v", want.args, err)
		}
		if c.Behavior != want.behavior {
			t.Errorf("%q: %+v, want %+v", want.args, c.Behavior, want.behavior)
		}
		got := protection{c.AllowsAnonymous(), c.AlwaysAuthenticates(), c.Secure(), c.PeerTLS()}
		if got != want.protection {
			t.Errorf("%q: %+v, want %+v", want.args, got, want.protection)
		}
	}
}
