package identity

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"go.uber.org/zap"
	"golang.org/x/net/idna"

	"pontoon/internal/base/config"
	"pontoon/internal/base/flagname"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
	"pontoon/internal/base/shell"
)

// OfMember returns the identities of a member for its client port and its peer port, which may be
// the same. Each is nil if its port has no TLS.
func OfMember(c *config.Config, log *zap.Logger) (clients, peers *Identity, err error) {
	return ofMember(c, log, Open)
}

// Inspect is like OfMember, but creates no files.
func Inspect(c *config.Config, log *zap.Logger) (clients, peers *Identity, err error) {
	return ofMember(c, log, func(source Config) (*Identity, error) {
		source.Dir = ""
		return Open(source)
	})
}

func ofMember(c *config.Config, log *zap.Logger, load func(Config) (*Identity, error)) (clients, peers *Identity, err error) {
	open := func(files config.Certificate, dir string) (*Identity, error) {
		if info, err := os.Stat(files.Key); err == nil && info.Mode().IsRegular() && info.Mode()&0o007 != 0 {
			log.Warn("every user of this machine can read the private key of a certificate; chmod 600 " + shell.Quote(files.Key))
		}
		id, err := load(Config{
			SecretFile:      c.SecretFile,
			Certificate:     files,
			Dir:             filepath.Join(c.DataDir, "tls", dir),
			URI:             secret.MemberURI(c.ClusterToken, c.ID),
			Hosts:           hosts(c),
			ForPeers:        dir == "",
			Names:           c.Names,
			Log:             log,
			NeedsClientCert: c.OptionalTokens, // the certificate may be all that protects the port
			MinTLS:          c.MinTLS,
			MaxTLS:          c.MaxTLS,
			CipherSuites:    c.CipherSuites,
		})
		if err != nil {
			return nil, config.AsUsage(err)
		}
		forPeers := id.ForPeers && len(c.Cluster) > 1
		id.warn(id.verify(id.current.Load(), time.Now(), forPeers))
		return id, nil
	}

	if c.PeerTLS() {
		peers, err = open(c.ForPeers(), "")
		if err != nil || c.Clients == c.ForPeers() {
			return peers, peers, err
		}
	}
	if c.Secure() {
		clients, err = open(c.Clients, "clients")
	}
	return clients, peers, err
}

// Stored returns the identity that a member had when it was last running, from its data directory,
// or nil if it had none.
func Stored(dataDir string, log *zap.Logger) (*Identity, error) {
	id := Identity{Config: Config{Dir: filepath.Join(dataDir, "tls")}}
	if _, err := os.Stat(id.pairFile()); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	files := config.Certificate{Cert: id.pairFile(), Key: id.pairFile(), CA: id.authoritiesFile()}
	return Open(Config{Dir: id.Dir, Certificate: files, Log: log})
}

// hosts returns the names and IP addresses of this member: those in its configuration, and those of
// this machine.
func hosts(c *config.Config) []string {
	all := slices.Concat(c.AllowedHosts, c.AdvertisedHosts(), []string{membership.Host(c.PeerURL()), "localhost"})
	if name, err := os.Hostname(); err == nil {
		all = append(all, name)
	}
	addrs, _ := net.InterfaceAddrs() // on an error, use only the names
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok {
			all = append(all, n.IP.String())
		}
	}
	for i := range all {
		all[i], _, _ = strings.Cut(all[i], "%") // the zone of an IPv6 address is valid only on this machine

		// A certificate can contain only ASCII. Clients look for the Punycode form of any other name, if it has one.
		if strings.ContainsFunc(all[i], func(r rune) bool { return r > unicode.MaxASCII }) {
			ascii, err := idna.Lookup.ToASCII(all[i])
			if err != nil {
				ascii = ""
			}
			all[i] = ascii
		}
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(host string) bool { return host == "" })
}

var errNotMember = errors.New("the certificate does not belong to a member")

// Members decides which certificates belong to members of this cluster. A certificate identifies a member by the URI
// with its ID or, if it has no such URI, by the host of the member's peer URL.
type Members struct {
	token   string                    // value of --cluster-token; not compared if empty
	cluster []membership.ClusterEntry // value of --cluster
	table   func() *membership.Table
	names   flagname.Style
}

// NewMembers returns the rules for the configuration of a member. The result of table is empty until this member knows
// its cluster.
func NewMembers(c *config.Config, table func() *membership.Table) *Members {
	m := &Members{cluster: c.Cluster, table: table, names: c.Names}
	if c.ForPeers().CA != "" { // otherwise all members have the same secret, and the token matters only for a new cluster
		m.token = c.ClusterToken
	}
	return m
}

// Check returns an error if the certificate does not belong to any member. It accepts IDs that are not in the member
// table, because new members ask to be added, and removed members ask why others reject them.
//
// While this member has no table and knows no other member, Check accepts a server certificate for any host. The member
// may have lost its data, and only its callers can tell it that its cluster exists. Such a connection cannot carry
// raft's messages, because CheckID makes no such exception.
func (m *Members) Check(cert *x509.Certificate) error {
	ids, err := memberIDs(cert, m.token, m.names)
	if err != nil || len(ids) > 0 {
		return err
	}
	knowsNoPeer := len(m.cluster) == 1 && len(m.table().Members) == 0
	if knowsNoPeer && isForServer(cert) {
		return nil
	}
	return checkHosts(cert, m.peers())
}

// CheckHandshake is like Check, but a member that has never had a peer also accepts a server certificate for any host.
// That member may have lost its data and created a second cluster, which only the requests of its former peers reveal.
// The peer port must therefore apply Check or CheckID to each request.
func (m *Members) CheckHandshake(cert *x509.Certificate) error {
	if _, err := memberIDs(cert, m.token, m.names); err == nil && isForServer(cert) && m.table().NeverHadPeer() {
		return nil
	}
	return m.Check(cert)
}

// CheckID returns an error if the certificate does not belong to the member with this ID. Otherwise, a key that was
// copied from one member could be used in the name of any other, even after that one was removed.
func (m *Members) CheckID(cert *x509.Certificate, id uint64) error {
	ids, err := memberIDs(cert, m.token, m.names)
	switch {
	case err != nil || slices.Contains(ids, id):
		return err
	case len(ids) > 0 || id == 0:
		return fmt.Errorf("%w with ID %d: it names members %d", errNotMember, id, ids)
	}
	peers := slices.DeleteFunc(m.peers(), func(p membership.ClusterEntry) bool { return p.ID != id })
	if len(peers) == 0 { // the member was added recently
		peers = m.peers()
	}
	return checkHosts(cert, peers)
}

// peers returns the members in --cluster and in the member table. A member may have different URLs in both, because of
// --moved.
func (m *Members) peers() []membership.ClusterEntry {
	all := slices.Clone(m.cluster)
	for _, x := range m.table().Members {
		all = append(all, membership.ClusterEntry{ID: x.ID, URL: x.PeerURLs[0]})
	}
	return all
}

// memberIDs returns the IDs of the members that a certificate names. It returns an error if the certificate names
// something else, such as the token of a client, or only members of clusters with another token.
func memberIDs(cert *x509.Certificate, token string, names flagname.Style) (ids []uint64, err error) {
	for _, uri := range cert.URIs {
		if uri.Scheme != "pontoon" {
			continue
		}
		number, isMember := strings.CutPrefix(uri.Path, "/member/")
		id, invalid := strconv.ParseUint(number, 10, 64)
		switch {
		case !isMember || invalid != nil || id == 0:
			return nil, fmt.Errorf("%w: it names %s", errNotMember, uri)
		case token == "" || uri.Host == token:
			ids = append(ids, id)
		default:
			err = fmt.Errorf("%w of this cluster: it names %s, but %s is %s",
				errNotMember, uri, names.Flag("cluster-token"), token)
		}
	}
	if len(ids) > 0 {
		return ids, nil
	}
	return nil, err
}

// checkName returns an error if the certificate names a client or another member: the other members would reject it.
func (id *Identity) checkName(cert *x509.Certificate) error {
	ids, err := memberIDs(cert, id.URI.Host, id.Names)
	isOwn := func(uri *url.URL) bool { return uri.String() == id.URI.String() }
	if err == nil && len(ids) > 0 && !slices.ContainsFunc(cert.URIs, isOwn) {
		err = fmt.Errorf("%w: it names member %d", errNotMember, ids[0])
	}
	if err != nil {
		err = fmt.Errorf("other members would reject the certificate: %w; "+
			"use one that contains the URI %s, or no URI with pontoon://", err, id.URI)
	}
	return err
}

// CheckAsPeer returns an error if members that trust the same authorities would reject id's certificate when a member
// with this peer URL presents it.
func (id *Identity) CheckAsPeer(url string) error {
	current := id.current.Load()
	if err := id.verifyForPeers(current, time.Now()); err != nil {
		return err
	}
	return id.checkHost(current.leaf, url)
}

// WarnIfRejected logs a warning if a certificate from a file fails CheckAsPeer. The member still starts, because the
// other members may trust more authorities or use a different URL. Without TLS, id is nil.
func (id *Identity) WarnIfRejected(url string) {
	if id != nil && id.Cert != "" {
		id.warn(id.CheckAsPeer(url))
	}
}

// warn logs only the first error, because a starting member repeats its checks as it learns about its cluster.
func (id *Identity) warn(err error) {
	if err != nil {
		id.warning.Do(func() {
			id.Log.Warn("connections may fail with this certificate", zap.String("file", id.Cert), zap.Error(err))
		})
	}
}

// checkHost returns an error unless cert is valid for a server at the host of url.
func (id *Identity) checkHost(cert *x509.Certificate, url string) error {
	if checkHosts(cert, []membership.ClusterEntry{{URL: url}}) != nil {
		return fmt.Errorf("other members would reject the certificate in %s; "+
			"use one that is valid for a server at %s and has the serverAuth usage", id.certFile(), membership.Host(url))
	}
	return nil
}

// isForServer reports whether a server may use the certificate. Certificates that are only for clients are common on
// the machines of members, for example those of Kubernetes.
func isForServer(cert *x509.Certificate) bool {
	return len(cert.ExtKeyUsage)+len(cert.UnknownExtKeyUsage) == 0 ||
		slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageAny) ||
		slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
}

// checkHosts returns an error unless the certificate is valid for a server at the host of one of the peers.
func checkHosts(cert *x509.Certificate, peers []membership.ClusterEntry) error {
	for _, p := range peers {
		if isForServer(cert) && cert.VerifyHostname(membership.Host(p.URL)) == nil {
			return nil
		}
	}
	return fmt.Errorf("%w: the certificate of %s must contain the URI pontoon://CLUSTER/member/ID, "+
		"or be valid for a server at the host of its peer URL", errNotMember, cert.Subject)
}
