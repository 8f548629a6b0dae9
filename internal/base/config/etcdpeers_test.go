package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

const peerFiles = " --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=ca"

// Invalid settings for the first start are an error only when they are applied.
func TestFirstStartRefusals(t *testing.T) {
	const onlyHTTPS = " --listen-peer-urls=https://a:1" + peerFiles
	const twice = "--initial-cluster=default=http://a:1,default=http://b:1"
	for args, want := range map[string]string{
		"--discovery=https://a/b":                       "list the members in --initial-cluster",
		"--discovery-srv=a":                             "cannot honor --discovery-srv",
		"--discovery-endpoints=a:1 --discovery-token=t": "cannot honor --discovery-endpoints",
		"--initial-cluster-state=old":                   "must be new or existing",
		"--initial-advertise-peer-urls=a":               "is not http://host:port",
		"--initial-advertise-peer-urls=unix://a:1":      "only over TCP",
		"--initial-cluster=default=http://a:1,b=http://b:1 --listen-peer-urls=unix://a:1": "must have an http URL",
		"--initial-cluster=default":                                        "is not NAME=URL",
		"--initial-cluster=":                                               "the list is empty",
		"--initial-cluster=,":                                              "the list is empty",
		"--initial-cluster==http://localhost:2380":                         "has no name",
		"--initial-cluster=default=http://a:1,=http://b:1":                 "has no name",
		twice + " --name=renamed --initial-advertise-peer-urls=http://a:1": "does not advertise http://b:1",
		twice: "does not advertise http://a:1",
		twice + " --initial-advertise-peer-urls=http://a:1":             "does not advertise http://b:1",
		twice + " --initial-advertise-peer-urls=http://b:1,http://c:1":  "does not advertise http://a:1",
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

func TestFirstStartAcceptsLists(t *testing.T) {
	const twoURLs = "--initial-advertise-peer-urls=http://b:1,http://a:1 --initial-cluster=default=http://A:1/,default=http://b:1"
	for args, members := range map[string]int{
		"":                                     1,
		twoURLs:                                1,
		twoURLs + ",x=http://c:1,x=http://d:1": 2,
		"--initial-advertise-peer-urls=http://10.0.0.1:1 --initial-cluster=default=http://a:1": 1,
	} {
		c, err := parseAsEtcd(args, "ETCD_INITIAL_CLUSTER=") // like etcd, Pontoon ignores an empty variable
		if err != nil || len(c.Cluster) != members {
			t.Errorf("%q gives the members %v with error %v, want %d", args, c.Cluster, err, members)
		}
	}
}

func TestNamesWithSpaces(t *testing.T) {
	urls, err := parseInitialCluster(" my node=http://a:1, b=http://b:1\nc=http://c:1,")
	if got, want := fmt.Sprint(urls), "map[b:http://b:1 c:http://c:1 my node:http://a:1]"; err != nil || got != want {
		t.Errorf("the members are %s with error %v, want %s", got, err, want)
	}
}

func TestMovedAppliesFirstStart(t *testing.T) {
	c, err := Parse([]string{"etcd", "--initial-cluster=a=https://a:1,default=http://b:1"}, []string{"PONTOON_MOVED=true"})
	want := fmt.Sprintf("%d [{%[1]d http://b:1} {%d https://a:1}]", c.ID, c.ID+1)
	if got := fmt.Sprint(c.ID, c.Cluster); err != nil || got != want {
		t.Errorf("the ID and the cluster are %q with error %v, want %q", got, err, want)
	}
}

// Each peer port has its own scheme, and the certificate is used even if none has https.
func TestEtcdPeerPorts(t *testing.T) {
	c, err := parseAsEtcd("--listen-peer-urls=http://10.0.0.1:1" + peerFiles)
	if err != nil {
		t.Fatalf("could not parse an http peer URL with a certificate: %v", err)
	}
	if !c.PeerTLS() {
		t.Errorf("only http: PeerTLS is false with the certificate %v, want true", c.Peers)
	}
	if c.PeerPorts()[0].TLS {
		t.Errorf("only http: the peer ports are %v, want the first without TLS", c.PeerPorts())
	}
	if !c.PeerPortExposed() {
		t.Errorf("only http: PeerPortExposed is false for %v, want true", c.PeerPorts())
	}

	c, err = parseAsEtcd("--listen-peer-urls=http://127.0.0.1:1,https://0.0.0.0:2 --initial-cluster=default=http://a:1" + peerFiles)
	if err != nil || len(c.PeerPorts()) != 2 || c.PeerPortExposed() {
		t.Errorf("the peer ports are %v with error %v, want two that are not exposed", c.PeerPorts(), err)
	}
	for url, want := range map[string]bool{"http://a:1": true, "https://a:2": true, "https://a:1": false, "https://b:2": false} {
		if got := c.ServesPeerURL(url); got != want {
			t.Errorf("serves %s: %v", url, got)
		}
	}
}

// The IDs of a new cluster are long, and depend only on the token and the peer URLs.
func TestInitialIDs(t *testing.T) {
	ids := func(args string) string {
		c, err := parseAsEtcd(args)
		if err != nil {
			t.Fatalf("%s: %v", args, err)
		}
		for _, p := range c.Cluster {
			if p.ID < 1<<48 || p.ID >= 1<<53 {
				t.Errorf("%s: the ID of %s is %d, want one between 2^48 and 2^53", args, p.URL, p.ID)
			}
		}
		return fmt.Sprint(c.Cluster[0].ID, c.Cluster[0].URL)
	}
	const listed = "--initial-cluster=default=http://a:1,x=http://b:1"
	for args, wantSame := range map[string]bool{
		"--initial-cluster=default=http://b:1,x=http://a:1": true,
		"--initial-cluster=a=http://b:1,default=http://a:1": true,
		"--initial-cluster=default=http://a:1,x=http://c:1": false,
		listed + " --initial-cluster-token=other":           false,
	} {
		if same := ids(args) == ids(listed); same != wantSame {
			t.Errorf("%s gives the same IDs as %s: %v, want %v", args, listed, same, wantSame)
		}
	}
}

func TestOwnFlagsAcceptNoSockets(t *testing.T) {
	for _, flag := range []string{"--listen-client", "--listen-peer", "--listen-etcd", "--listen-health"} {
		for _, addr := range []string{"/run/socket", "unix:///run/socket"} {
			c, err := Parse([]string{flag, addr}, nil)
			if err != nil {
				continue
			}
			all := slices.Concat(c.PeerPorts(), c.EtcdPorts(), c.HealthPorts(), []Endpoint{c.HTTPPort()})
			if slices.ContainsFunc(all, func(e Endpoint) bool { return e.Socket }) {
				t.Errorf("%s %s gives the ports %+v, want no socket", flag, addr, all)
			}
		}
	}
}
