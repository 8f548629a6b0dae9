package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"pontoon/internal/base/membership"
)

// Endpoint is an address at which a member listens.
type Endpoint struct {
	Addr   string // host:port, or the path of a socket
	Flag   string // the flag that determined the address, for error messages
	TLS    bool
	Socket bool // Addr is a Unix socket, which only etcd's settings can specify
}

// isLocal reports whether only this machine can reach e.
func (e Endpoint) isLocal() bool { return e.Socket || IsLoopback(e.Addr) }

// HTTPPort returns the port of the HTTP API. Its address is empty if the API is disabled.
func (c *Config) HTTPPort() Endpoint {
	return Endpoint{Addr: c.ListenClient, Flag: c.ClientFlag, TLS: c.Secure()}
}

// LoopbackAdvice says how to let other machines reach a member whose client ports all have loopback addresses. For
// other members, it returns "".
func (c *Config) LoopbackAdvice() string {
	isReachable := func(e Endpoint) bool { return e.Addr != "" && !e.isLocal() }
	switch {
	case slices.ContainsFunc(append(c.EtcdPorts(), c.HTTPPort()), isReachable):
		return ""
	case c.V1OnEtcdPorts:
		return "use 0.0.0.0 as the host in --listen-client-urls"
	case c.ClientFlag == c.Flag("listen-client"):
		return "omit the host in " + c.ClientFlag
	}
	return "set PONTOON_SECRET_FILE or, for development, PONTOON_INSECURE=true"
}

// PeerPorts returns the peer ports. There is only one unless TLSByScheme is set.
func (c *Config) PeerPorts() []Endpoint {
	if !c.TLSByScheme {
		return []Endpoint{{Addr: c.ListenPeer, Flag: c.PeerFlag, TLS: c.PeerTLS()}}
	}
	return c.endpoints(c.ListenPeer, Endpoint{Flag: c.PeerFlag, TLS: c.PeerTLS()})
}

// ListensWithSchemeOf reports whether one of the peer ports accepts the scheme of url. Members never connect to
// a Unix socket.
func (c *Config) ListensWithSchemeOf(url string) bool {
	return slices.ContainsFunc(c.PeerPorts(), func(e Endpoint) bool { return !e.Socket && e.TLS == isHTTPS(url) })
}

// ServesPeerURL reports whether this member can get a new peer URL without a restart.
func (c *Config) ServesPeerURL(url string) bool {
	if !c.TLSByScheme {
		return membership.SameAddress(url, c.PeerURL())
	}
	return url == c.PeerURL() || slices.ContainsFunc(c.PeerPorts(), func(e Endpoint) bool {
		_, port, _ := net.SplitHostPort(e.Addr) // checkPorts reports the error
		sameAddress := !e.Socket && net.JoinHostPort(c.reachableHost(e), port) == membership.Address(url)
		return sameAddress && e.TLS == isHTTPS(url)
	})
}

// EtcdPorts returns the ports of etcd's API.
func (c *Config) EtcdPorts() []Endpoint {
	return c.endpoints(c.ListenEtcd, Endpoint{Flag: c.Flag("listen-etcd"), TLS: c.Secure()})
}

// HealthPorts returns the ports for health checks and metrics.
func (c *Config) HealthPorts() []Endpoint {
	return c.endpoints(c.ListenHealth, Endpoint{Flag: c.Flag("listen-health")})
}

func (c *Config) debugPort() Endpoint {
	return Endpoint{Addr: c.ListenDebug, Flag: c.Flag("listen-debug")}
}

// ClientPorts returns the total number of ports for both APIs. These ports share memory and file descriptors.
func (c *Config) ClientPorts() int {
	if c.V1OnEtcdPorts && c.ListenClient == "" {
		return len(c.EtcdPorts())
	}
	return len(c.EtcdPorts()) + 1
}

// endpoints returns a copy of template for each address in a list. With TLSByScheme, the addresses are URLs, and the
// scheme of each overrides the template.
func (c *Config) endpoints(list string, template Endpoint) (all []Endpoint) {
	for _, addr := range splitList(list) {
		e := template
		e.Addr = addr
		if _, rest, isURL := strings.Cut(addr, "://"); c.TLSByScheme && isURL {
			e.Addr = rest
			e.TLS = isHTTPS(addr)
			e.Socket = isSocket(addr)
		}
		all = append(all, e)
	}
	return all
}

// splitList splits a comma-separated list, and omits spaces and empty entries.
func splitList(list string) []string { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }

// completeAddresses determines where to listen, and checks all addresses.
func (c *Config) completeAddresses() error {
	if c.Port < 0 || c.Port > 65535 {
		return usageError("%s must be between 0 and 65535, not %d", c.Flag("port"), c.Port)
	}

	c.ClientFlag = c.Flag("listen-client")
	if c.ListenClient == "" && !c.V1OnEtcdPorts {
		host := "127.0.0.1"
		if c.Secure() || c.Insecure {
			host = "" // all interfaces
		}
		c.ClientFlag = c.Flag("port")
		c.ListenClient = net.JoinHostPort(host, strconv.Itoa(c.Port))
	}

	c.PeerFlag = c.Flag("listen-peer")
	if c.ListenPeer == "" {
		c.PeerFlag = c.Flag("cluster")
		u, err := url.Parse(c.PeerURL())
		if err != nil {
			return usageError("%s: %v", c.PeerFlag, err)
		}
		host := u.Hostname()
		if _, err := netip.ParseAddr(host); err != nil && host != "localhost" {
			// Listen on all interfaces, because this machine may resolve the name differently from its peers. On Debian,
			// a machine's own name resolves to 127.0.1.1.
			host = ""
		}
		c.ListenPeer = net.JoinHostPort(host, u.Port())
	}

	if err := c.checkPorts(); err != nil {
		return err
	}
	return c.checkAdvertised()
}

// checkPorts rejects invalid addresses, and those that other machines can reach without credentials.
func (c *Config) checkPorts() error {
	for _, e := range slices.Concat(c.PeerPorts(), []Endpoint{c.HTTPPort()}, c.EtcdPorts()) {
		if err := e.checkSyntax(); err != nil {
			return err
		}
		if err := c.checkExposed(e); err != nil {
			return err
		}
	}

	// Credentials do not apply to these ports.
	for _, e := range append(c.HealthPorts(), c.debugPort()) {
		if err := e.checkSyntax(); err != nil {
			return err
		}
	}
	if c.ListenDebug != "" && !IsLoopback(c.ListenDebug) && !c.Insecure {
		return usageError("%s %s: this address is reachable from other machines and exposes all data "+
			"without a token; use a loopback address such as 127.0.0.1:6060", c.Flag("listen-debug"), c.ListenDebug)
	}
	return nil
}

// checkOverlaps returns an error with one line for each pair of addresses that cannot both be opened. etcd accepts some
// of these pairs: http and https on one client port, and any addresses with --socket-reuse-port.
func (c *Config) checkOverlaps() (err error) {
	all := slices.Concat(c.PeerPorts(), c.EtcdPorts(), c.HealthPorts(), []Endpoint{c.HTTPPort(), c.debugPort()})
	for i, a := range all {
		for _, b := range all[i+1:] {
			if !a.overlaps(b) {
				continue
			}
			reason := "the addresses overlap"
			if a.Flag == b.Flag && a.TLS != b.TLS {
				reason = "one port cannot serve both http and https"
			}
			err = errors.Join(err, fmt.Errorf("cannot listen on both %s (%s) and %s (%s), because %s; "+
				"remove one of them, or use a different port", a.Addr, a.Flag, b.Addr, b.Flag, reason))
		}
	}
	return err
}

// overlaps reports whether e and other cannot both be opened, because they are the same socket, or cover the same port
// on the same IP address.
func (e Endpoint) overlaps(other Endpoint) bool {
	if e.Socket || other.Socket {
		return e.Socket && other.Socket && filepath.Clean(e.Addr) == filepath.Clean(other.Addr)
	}
	hostA, portA := splitListenAddr(e.Addr)
	hostB, portB := splitListenAddr(other.Addr)
	isFixed := portA != "" && portA != "0"
	return isFixed && portA == portB && (hostA == hostB || hostA == "" || hostB == "")
}

// splitListenAddr returns the host of addr in a canonical form, which is empty for all interfaces. The only name that
// it resolves is localhost.
func splitListenAddr(addr string) (host, port string) {
	host, port, _ = net.SplitHostPort(addr) // both are empty if the port is disabled
	ip, err := netip.ParseAddr(host)
	switch {
	case host == "localhost":
		return "127.0.0.1", port // Go listens on the first IPv4 address of a name
	case err != nil:
		return host, port
	case ip.IsUnspecified(): // Go listens on IPv4 and IPv6 for both 0.0.0.0 and [::]
		return "", port
	}
	return ip.Unmap().String(), port
}

// checkSyntax returns an error unless the address is host:port, a socket, or empty because the port is disabled.
func (e Endpoint) checkSyntax() error {
	if e.Addr == "" || e.Socket {
		return nil
	}
	if _, _, err := net.SplitHostPort(e.Addr); err != nil {
		return usageError("%s %q is not host:port, such as 127.0.0.1:9121 or :9121", e.Flag, e.Addr)
	}
	return nil
}

// checkAdvertised rejects invalid URLs for clients, and warns if etcd's clients would get a URL that they cannot reach.
func (c *Config) checkAdvertised() error {
	if c.AdvertiseClient != "" {
		if _, err := membership.ParseURL(c.AdvertiseClient); err != nil {
			return usageError("%s: %v", c.Flag("advertise-client"), err)
		}
	}
	for _, u := range c.AdvertiseEtcd {
		if _, err := membership.ParseURL(u); err != nil {
			return usageError("%s: %v", c.Flag("advertise-etcd"), err)
		}
	}
	if len(c.AdvertiseEtcd) > 0 && c.ListenEtcd == "" {
		return usageError("%s requires %s", c.Flag("advertise-etcd"), c.Flag("listen-etcd"))
	}
	for _, e := range c.EtcdPorts() {
		host := c.etcdHost(e)
		if len(c.AdvertiseEtcd) == 0 && !e.isLocal() && isLoopbackHost(host) {
			c.Warnings = append(c.Warnings, "etcd's member list sends clients to "+host+
				", which other machines cannot reach; set "+c.Flag("advertise-etcd"))
		}
	}
	return nil
}

// Announcement returns what this member puts into the member table. client is the listener for HTTPPort, or nil, and
// etcd holds the listeners for EtcdPorts. The listeners provide the actual port numbers.
func (c *Config) Announcement(client net.Listener, etcd []net.Listener) membership.Member {
	m := membership.Member{
		ID:       c.ID,
		Name:     cmp.Or(c.Name, membership.GeneratedName(c.ID)),
		Level:    c.Level,
		EtcdURLs: c.AdvertiseEtcd,
	}
	if client != nil {
		port := c.HTTPPort()
		m.ClientURL = cmp.Or(c.AdvertiseClient, port.url(c.reachableHost(port), client))
	}

	ports := c.EtcdPorts()
	hasExposed := slices.ContainsFunc(ports, func(e Endpoint) bool { return !e.isLocal() })
	for i, e := range ports {
		isBestAddress := !hasExposed || !e.isLocal() // a loopback address is only a last resort
		if len(c.AdvertiseEtcd) == 0 && isBestAddress && !e.Socket {
			m.EtcdURLs = append(m.EtcdURLs, e.url(c.etcdHost(e), etcd[i]))
		}
	}
	m.EtcdURLs = slices.Compact(m.EtcdURLs)

	if c.Moved {
		m.PeerURLs = []string{c.PeerURL()}
	}
	return m
}

// etcdHost returns the host that etcd's member list shows for e, unless --advertise-etcd is set.
func (c *Config) etcdHost(e Endpoint) string {
	return cmp.Or(membership.Host(c.AdvertiseClient), c.reachableHost(e))
}

// reachableHost returns the host of e or, if e listens on all interfaces, that of the peer URL.
func (c *Config) reachableHost(e Endpoint) string {
	host, _, _ := net.SplitHostPort(e.Addr) // checkPorts reports the error
	ip, err := netip.ParseAddr(host)
	isUnspecified := err == nil && ip.IsUnspecified()
	if host == "" || isUnspecified {
		return membership.Host(c.PeerURL())
	}
	return host
}

// url returns the URL of e at host, with the port number of l.
func (e Endpoint) url(host string, l net.Listener) string {
	_, port, _ := net.SplitHostPort(l.Addr().String())
	u := url.URL{Scheme: "http", Host: net.JoinHostPort(host, port)}
	if e.TLS {
		u.Scheme = "https"
	}
	return u.String()
}

// AdvertisedHosts returns the hosts in the URLs that the flags give to clients.
func (c *Config) AdvertisedHosts() (hosts []string) {
	for _, u := range append([]string{c.AdvertiseClient}, c.AdvertiseEtcd...) {
		hosts = append(hosts, membership.Host(u))
	}
	return hosts
}
