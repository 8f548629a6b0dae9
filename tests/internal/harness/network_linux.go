package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Netns is a network namespace. It has no name, and exists as long as a process runs in it or its file is open, so
// nothing is left when the tests end, even if they are killed.
type Netns struct {
	T    *testing.T
	File *os.File
}

// OwnNetns is the file of the calling thread's network namespace.
const OwnNetns = "/proc/thread-self/ns/net"

// NewNetns creates an empty namespace, or skips the test if this user cannot.
func NewNetns(t *testing.T) Netns {
	t.Helper()
	var f *os.File
	var openErr error
	err := inNamespace(func() error { return unix.Unshare(unix.CLONE_NEWNET) }, func() { f, openErr = os.Open(OwnNetns) })
	if errors.Is(err, unix.EPERM) {
		t.Skipf("needs root, to create network namespaces: %v", err)
	}
	Must(t, errors.Join(err, openErr))
	t.Cleanup(func() { f.Close() })
	return Netns{t, f}
}

// inNamespace calls enter, which moves the current thread to another network namespace, and then f on the same thread.
// Afterwards it moves the thread back. If that fails, the thread stays locked, and ends with its goroutine.
func inNamespace(enter func() error, f func()) (err error) {
	runtime.LockOSThread()
	original, err := os.Open(OwnNetns)
	if err == nil {
		defer original.Close()
		err = enter()
	}
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer func() { // f may end the goroutine with t.Fatal
		if err = unix.Setns(int(original.Fd()), unix.CLONE_NEWNET); err == nil {
			runtime.UnlockOSThread()
		}
	}()
	f()
	return nil
}

func (ns Netns) enter() error { return unix.Setns(int(ns.File.Fd()), unix.CLONE_NEWNET) }

// Do runs f inside the namespace. Processes and connections that f opens stay there.
func (ns Netns) Do(f func()) { Must(ns.T, inNamespace(ns.enter, f)) }

// IP formats a script like fmt.Sprintf, and runs the command ip inside the namespace with each line as its arguments.
func (ns Netns) IP(format string, args ...any) {
	ns.T.Helper()
	for line := range strings.Lines(fmt.Sprintf(format, args...)) {
		ns.Do(func() { RunTool(ns.T, "ip", strings.Fields(line)...) })
	}
}

// NetCluster is a cluster on a real network with faults. Member i has its own network namespace, with the address
// 10.1.0.i for its peers and 10.2.0.i for its clients. Peers are connected by one bridge, and clients by another, which
// has no faults, so that the tests also see the responses of disconnected members.
type NetCluster struct {
	*Cluster
	Hub        Netns        // has the bridges, and the clients
	Namespaces []Netns      // in the order of the members
	Web        *http.Client // connects from the hub, and times out soon, because members may be frozen
}

// PeerAddr returns the IP address at which a member's peers reach it.
func PeerAddr(id int) string { return fmt.Sprintf("10.1.0.%d", id) }

// NewNetCluster creates the network for n members without TLS, or skips the test if this machine cannot.
func NewNetCluster(t *testing.T, n int, flags ...string) *NetCluster {
	t.Helper()
	Need(t, "ip")
	return NewNetClusterAt(NewNetns(t), n, append(flags, "--insecure")...)
}

// NewNetClusterAt is like NewNetCluster, with an existing namespace as the hub, and without --insecure.
func NewNetClusterAt(hub Netns, n int, flags ...string) *NetCluster {
	s := &NetCluster{Hub: hub, Cluster: NewCluster(hub.T, n, flags...)}
	hub.IP(`link set lo up
		link add peers up type bridge
		link add clients up type bridge
		addr add 10.2.0.254/24 dev clients`)
	for _, m := range s.Members[:n] {
		ns := NewNetns(s.T)
		s.Namespaces = append(s.Namespaces, ns)
		for i, bridge := range []string{"peers", "clients"} {
			// The command refers to the other namespace by its descriptor in this process.
			hub.IP(`link add %[1]s%[2]d type veth peer name %[1]s address %[3]s netns /proc/%[4]d/fd/%[5]d
				link set %[1]s%[2]d master %[1]s up`, bridge, m.ID, macAddress(i+1, m.ID), os.Getpid(), ns.File.Fd())
			ns.IP("addr add 10.%d.0.%d/24 dev %s\nlink set %[3]s up", i+1, m.ID, bridge)
		}
		ns.IP("link set lo up")
		host := fmt.Sprint("http://10.2.0.", m.ID)
		m.URL = host + ":2379"
		m.EtcdURL = host + ":2381"
		m.PeerURL = "http://" + PeerAddr(m.ID) + ":2380"
	}
	s.Web = &http.Client{
		Timeout:   1500 * time.Millisecond,
		Transport: &http.Transport{MaxIdleConnsPerHost: 64, DialContext: s.Dial},
	}
	s.HTTP = s.Web
	s.Enter = func(id int, start func()) { s.Namespaces[id-1].Do(start) }
	return s
}

// Dial opens a connection from the hub.
func (s *NetCluster) Dial(ctx context.Context, network, address string) (c net.Conn, err error) {
	enterErr := inNamespace(s.Hub.enter, func() { c, err = (&net.Dialer{}).DialContext(ctx, network, address) })
	if enterErr != nil {
		return c, enterErr
	}
	return c, err
}

// Forward returns an HTTPS URL for clients outside the hub. It calls target for each connection, and forwards the
// connection to the resulting URL.
func (s *NetCluster) Forward(target func() string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	Must(s.T, err)
	s.T.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go s.forward(conn, Address(target()))
		}
	}()
	return "https://" + l.Addr().String()
}

// forward copies data in both directions. After any error, it closes both connections, which the clients notice.
func (s *NetCluster) forward(client net.Conn, address string) {
	defer client.Close()
	member, err := s.Dial(s.T.Context(), "tcp", address)
	if err != nil {
		return
	}
	go func() {
		defer member.Close()
		_, _ = io.Copy(member, client)
	}()
	_, _ = io.Copy(client, member)
}

// macAddress returns the fixed MAC address of a member's interface, from which Restore restores a route.
func macAddress(net, id int) string { return fmt.Sprintf("02:00:00:00:%02d:%02d", net, id) }

// Cut drops every packet from one member to another. Neither of them gets an error, because the sender has a wrong MAC
// address for the receiver.
func (s *NetCluster) Cut(from, to int) { s.setRoute(from, to, "02:00:00:00:99:99") }

// Restore undoes Cut.
func (s *NetCluster) Restore(from, to int) { s.setRoute(from, to, macAddress(1, to)) }

func (s *NetCluster) setRoute(from, to int, address string) {
	s.Namespaces[from-1].IP("neigh replace %s lladdr %s dev peers nud permanent", PeerAddr(to), address)
}

// SetLink sets a member's link to its peers up or down. Unlike with Cut, the member notices this.
func (s *NetCluster) SetLink(id int, state string) { s.Namespaces[id-1].IP("link set peers %s", state) }

// AllowNewConnections sets whether members can open connections. Those that are open, and those from clients, keep
// working. It reserves all local ports, which needs no firewall.
func (s *NetCluster) AllowNewConnections(allow bool) {
	reserved := "1-65535"
	if allow {
		reserved = "\n"
	}
	for _, ns := range s.Namespaces {
		ns.Do(func() { Must(s.T, os.WriteFile("/proc/sys/net/ipv4/ip_local_reserved_ports", []byte(reserved), 0)) })
	}
}
