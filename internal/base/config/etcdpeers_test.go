package config

import (
	"fmt"
	"strings"
	"testing"
)

const peerFiles = " --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=ca"

// Invalid settings for the first start are an error only when they are applied.
func TestFirstStartRefusals(t *testing.T) {
	const onlyHTTPS = " --listen-peer-urls=https://a:1" + peerFiles
	for args, want := range map[string]string{
		"--discovery=https://a/b":                                       "list the members in --initial-cluster",
		"--discovery-srv=a":                                             "cannot honor --discovery-srv",
		"--discovery-endpoints=a:1 --discovery-token=t":                 "cannot honor --discovery-endpoints",
		"--initial-cluster-state=old":                                   "must be new or existing",
		"--initial-advertise-peer-urls=a":                               "is not http://host:port",
		"--initial-cluster=default":                                     "is not NAME=URL",
		"--initial-cluster=a=http://a:1":                                "does not contain this member",
		"--initial-cluster=default=http://a:1,b=https://A:1":            "default and b both have the address a:1",
		"--initial-advertise-peer-urls=https://a:1":                     "must have an https URL",
		"--initial-cluster=default=http://a:1,b=http://b:1" + onlyHTTPS: "must have an http URL",
	} {
		c, err := Parse(strings.Fields("etcd "+args), nil)
		if err != nil {
			t.Errorf("%s, for a member with data: %v", args, err)
			continue
		}
		wantUsageError(t, args, c.ApplyFirstStart(), want)
	}
}

func TestMovedAppliesFirstStart(t *testing.T) {
	c, err := Parse([]string{"etcd", "--initial-cluster=a=https://a:1,default=http://b:1"}, []string{"PONTOON_MOVED=true"})
	if got := fmt.Sprint(c.ID, c.Cluster); err != nil || got != "2 [{1 https://a:1} {2 http://b:1}]" {
		t.Errorf("%s, %v", got, err)
	}
}

// Each peer port has its own scheme, and the certificate is used even if none has https.
func TestEtcdPeerPorts(t *testing.T) {
	c, err := parseAsEtcd("--listen-peer-urls=http://10.0.0.1:1" + peerFiles)
	if err != nil || !c.PeerTLS() || c.PeerPorts()[0].TLS || !c.PeerPortExposed() {
		t.Errorf("only http: %v, certificate %v, %v", c.PeerPorts(), c.Peers, err)
	}

	c, err = parseAsEtcd("--listen-peer-urls=http://127.0.0.1:1,https://0.0.0.0:2 --initial-cluster=default=http://a:1" + peerFiles)
	if err != nil || len(c.PeerPorts()) != 2 || c.PeerPortExposed() {
		t.Errorf("two ports: %v, %v", c.PeerPorts(), err)
	}
	for url, want := range map[string]bool{"http://a:1": true, "https://a:2": true, "https://a:1": false, "https://b:2": false} {
		if got := c.ServesPeerURL(url); got != want {
			t.Errorf("serves %s: %v", url, got)
		}
	}
}
