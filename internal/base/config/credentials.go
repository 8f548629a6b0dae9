package config

import (
	"errors"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"pontoon/internal/base/membership"
	"pontoon/internal/base/shell"
)

// Credentials protect the ports of a member. Without any, it listens on localhost only.
type Credentials struct {
	SecretFile   string
	Clients      Certificate // for the client port, and for the peer port if Peers is empty
	Peers        Certificate
	Insecure     bool     // accept connections without TLS, and clients without a token until tokens are required
	AuditLog     string   // file with one line for each change; optional
	AllowedHosts []string // more host names under which clients may access this member
	// CertAuth is the name of the token for client certificates without a pontoon:// URI, or CommonName. If it is
	// empty, such certificates grant nothing.
	CertAuth string
	// LoginTTL is how long a login with a password is valid. Zero means no limit.
	LoginTTL time.Duration

	MinTLS       uint16   // lowest TLS version for clients; zero selects the default
	MaxTLS       uint16   // highest TLS version for clients; zero means no limit
	CipherSuites []uint16 // for clients with TLS 1.2; nil selects the default
}

// CommonName is the value of CertAuth that uses a certificate's common name as the name of its token.
const CommonName = "cn"

var certAuthValue = regexp.MustCompile(`^[a-z0-9][a-z0-9-]*$`)

// isValidCertAuth reports whether s is CommonName or can be the name of a token. It rejects true and false, which are
// the values of etcd's flag with the same name.
func isValidCertAuth(s string) bool {
	return certAuthValue.MatchString(s) && s != "true" && s != "false"
}

// Certificate has the names of three PEM files, which were not issued from the cluster secret.
type Certificate struct{ Cert, Key, CA string }

func (c Certificate) isComplete() bool { return c.Cert != "" && c.Key != "" && c.CA != "" }

// checkComplete returns an error if only some of the files are specified. prefix is the prefix of their flags.
func (c Certificate) checkComplete(prefix string) error {
	if c.isComplete() || c == (Certificate{}) {
		return nil
	}
	return usageError("--%[1]scert, --%[1]skey and --%[1]sca must be used together "+
		"(also if set as environment variables, such as PONTOON_CA)", prefix)
}

// own flags: this is the help for Pontoon's flags
func (c *Credentials) flags(fs *pflag.FlagSet) {
	fs.StringVar(&c.SecretFile, "secret-file", "",
		"`file` with the cluster secret, as printed by pontoon secret: enables TLS and tokens on all ports")
	fs.StringVar(&c.Clients.Cert, "cert", "", "PEM `file` with your own certificate, for clients and peers")
	fs.StringVar(&c.Clients.Key, "key", "", "PEM `file` with its key")
	fs.StringVar(&c.Clients.CA, "ca", "",
		"PEM `file` with the certificate authorities to trust; they can grant any rights (optional with --secret-file)")
	fs.StringVar(&c.Peers.Cert, "peer-cert", "", "PEM `file` with your own certificate for peers, if it differs")
	fs.StringVar(&c.Peers.Key, "peer-key", "", "PEM `file` with its key")
	fs.StringVar(&c.Peers.CA, "peer-ca", "",
		"PEM `file` with the certificate authorities to trust; without --peer-cert, they are trusted in addition to the secret")
	fs.StringVar(&c.CertAuth, "client-cert-auth", c.CertAuth,
		"`token` whose rights apply to any client certificate from --ca, or cn to use the certificate's common name (default off)")
	fs.BoolVar(&c.Insecure, "insecure", false,
		"accept connections without TLS, even from other machines and even with --secret-file; "+
			"clients need no token until the first token is created")
	fs.StringVar(&c.AuditLog, "audit-log", "", "`file` for the audit log: one JSON line per change")
	const usage = "comma-separated host `names` under which clients reach this member; they are added to its certificate"
	fs.Func("allowed-hosts", usage, func(s string) error {
		for host := range strings.SplitSeq(strings.ToLower(s), ",") {
			host = strings.TrimSpace(host)
			if _, _, err := net.SplitHostPort(host); err == nil || strings.ContainsAny(host, "/*") {
				return errors.New("must be complete names such as kv.example.com, without scheme and port")
			}
			c.AllowedHosts = append(c.AllowedHosts, host)
		}
		return nil
	})
}

// Secure reports whether this member has a certificate for clients.
func (c *Credentials) Secure() bool { return c.SecretFile != "" || c.Clients.Cert != "" }

// PeerTLS reports whether this member has a certificate for peers.
func (c *Config) PeerTLS() bool { return c.SecretFile != "" || c.ForPeers().Cert != "" }

// ClientFlags returns the flags that a pontoon command needs to connect to a member with these credentials.
func (c *Credentials) ClientFlags() string {
	switch {
	case c.SecretFile != "":
		return " --secret-file " + shell.Quote(c.SecretFile)
	case c.Secure():
		// own flags: these belong to a command
		return " --ca " + shell.Quote(c.Clients.CA) + " --token TOKEN"
	}
	return ""
}

// Schemes returns peer URLs with the schemes that this member uses to call them. Without TLSByScheme, members enable
// TLS without changing their URLs, so the schemes in the member table are ignored.
func (c *Config) Schemes(urls []string) (out []string) {
	if c.TLSByScheme {
		return urls
	}
	scheme := "http"
	if c.PeerTLS() {
		scheme = "https"
	}
	for _, u := range urls {
		out = append(out, membership.WithScheme(scheme, u))
	}
	return out
}

// ForPeers returns the certificate for the peer port. If Cert is empty, the certificate is issued from the cluster
// secret, and CA, if set, has additional authorities to trust.
func (c *Config) ForPeers() Certificate {
	if c.Peers.Cert == "" && c.SecretFile == "" && !c.TLSByScheme {
		return c.Clients
	}
	return c.Peers
}

func (c *Config) checkCredentials() error {
	switch {
	case c.TLSByScheme && (c.SecretFile != "" || c.Insecure):
		return usageError("PONTOON_SECRET_FILE and PONTOON_INSECURE cannot be combined with etcd's flags")
	case c.CertAuth != "" && c.Clients.CA == "":
		return usageError("--client-cert-auth requires %s, %s and %s", c.Flag("cert"), c.Flag("key"), c.Flag("ca"))
	case c.CertAuth != "" && !isValidCertAuth(c.CertAuth):
		return usageError("--client-cert-auth must be cn or the name of a token, such as root, not %q", c.CertAuth)
	case c.TLSByScheme:
		return nil // etcdSettings.certificate has checked the files
	}

	// With a secret, --cert does not need --ca. Only client certificates issued from the secret are then accepted.
	onlyServerCert := c.SecretFile != "" && c.Clients.Cert != "" && c.Clients.Key != ""
	if !onlyServerCert {
		if err := c.Clients.checkComplete(""); err != nil {
			return err
		}
	}
	// With a secret, --peer-ca may be used alone while the members change to other certificates.
	onlyPeerCA := c.SecretFile != "" && c.Peers.Cert == "" && c.Peers.Key == ""
	if !onlyPeerCA {
		if err := c.Peers.checkComplete("peer-"); err != nil {
			return err
		}
	}
	if c.Peers.Cert != "" && !c.Secure() {
		// own flags: with etcd's settings, the function has returned above
		return usageError("--peer-cert protects only the peer port; for clients, add --cert or --secret-file")
	}
	return nil
}

// checkExposed returns an error if other machines can reach e without credentials.
func (c *Config) checkExposed(e Endpoint) error {
	if e.Addr == "" || e.isLocal() {
		return nil
	}
	if c.Secure() || c.AllowsAnonymous() {
		return nil
	}
	// own flags: etcd's settings always allow anonymous clients
	return usageError(`%s (%s) is reachable from other machines but not protected; use one of
  --secret-file FILE        one secret for all members, created by pontoon secret: TLS and tokens
  --cert, --key, --ca FILE  the same with your own certificates
  --insecure                no protection: anyone who can reach the ports can read and change all data`, e.Addr, e.Flag)
}

// PeerPortExposed reports whether other machines can use a peer port without a certificate.
func (c *Config) PeerPortExposed() bool {
	return slices.ContainsFunc(c.PeerPorts(), func(e Endpoint) bool {
		acceptsPlaintext := !e.TLS || c.Insecure
		return acceptsPlaintext && !e.isLocal()
	})
}

// PeerPortAdvice is the warning for a member that requires clients to authenticate but has an exposed peer port.
const PeerPortAdvice = "the peer port accepts connections without TLS, so anyone who can reach it can bypass " +
	"authentication and read or change all data: use TLS between the members, or block the port for all other machines"

// IsLoopback reports whether addr is an address that only this machine can reach.
func IsLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && isLoopbackHost(host)
}

func isLoopbackHost(host string) bool {
	if host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.Unmap().IsLoopback()
}

// KnownHosts returns the host names in the configuration. Requests may have them in their Host header. It returns nil
// if any name is allowed.
func (c *Config) KnownHosts() []string {
	if c.anyHost && len(c.AllowedHosts) == 0 {
		return nil
	}
	hosts := c.AdvertisedHosts()
	for _, p := range c.Cluster {
		hosts = append(hosts, membership.Host(p.URL))
	}
	names := slices.Clone(c.AllowedHosts)
	for _, host := range hosts {
		host = strings.ToLower(host)
		if host != "" && !slices.Contains(names, host) {
			names = append(names, host)
		}
	}
	return names
}
