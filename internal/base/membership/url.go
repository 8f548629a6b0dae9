package membership

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// ClusterEntry is an entry of --cluster. The ID is its position in the list, starting at 1, unless the
// entry has the form ID=URL.
type ClusterEntry struct {
	ID  uint64
	URL string
}

var idPrefix = regexp.MustCompile(`^([1-9][0-9]*)=`)

// ParsePeers parses "URL,URL" or "ID=URL,ID=URL". URLs and IDs must be unique.
func ParsePeers(s string) ([]ClusterEntry, error) {
	var out []ClusterEntry
	for i, part := range strings.Split(s, ",") {
		m := ClusterEntry{ID: uint64(i + 1), URL: strings.TrimSpace(part)}
		if g := idPrefix.FindStringSubmatch(m.URL); g != nil {
			id, err := strconv.ParseUint(g[1], 10, 64)
			if err != nil || id > maxMemberID {
				return nil, fmt.Errorf("entry %d: invalid member ID %q (must be a decimal number from 1, without leading zeros)",
					i+1, g[1])
			}
			m.ID = id
			m.URL = m.URL[len(g[0]):]
		}
		if m.URL == "" || strings.Contains(m.URL, " ") {
			return nil, fmt.Errorf("entry %d is %q; expected URL,URL without spaces", i+1, m.URL)
		}
		if name, _, ok := strings.Cut(m.URL, "="); ok {
			return nil, fmt.Errorf("entry %d: invalid member ID %q; it must be a number", i+1, name)
		}
		u, err := ParseURL(m.URL)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %v", i+1, err)
		}
		m.URL = u
		for _, o := range out {
			if o.ID == m.ID || o.URL == m.URL {
				return nil, fmt.Errorf("entry %d: duplicate %s", i+1, part)
			}
		}
		out = append(out, m)
	}
	return out, nil
}

// ParseURL parses a peer URL, which has the form http://host:port or https://host:port, and returns
// it in a canonical form. The result always starts with http://, because a member may enable or
// disable TLS without changing its URL in the member table.
func ParseURL(s string) (string, error) {
	url, err := ParseClientURL(s)
	return strings.Replace(url, "https://", "http://", 1), err
}

// ParseClientURL is like ParseURL, but preserves the scheme, because clients need it.
func ParseClientURL(s string) (string, error) {
	scheme, _, ok := strings.Cut(strings.ToLower(s), "://")
	isHTTP := scheme == "http" || scheme == "https"
	if !ok || !isHTTP {
		return "", fmt.Errorf("%q must start with http:// or https://", s)
	}

	// The % before the zone of an IPv6 address must be written as %25 (RFC 6874), but often is not.
	if at := strings.Index(s, "%"); at >= 0 && !strings.HasPrefix(s[at:], "%25") {
		s = s[:at] + "%25" + s[at+1:]
	}
	u, err := url.Parse(s)
	if err != nil {
		return "", fmt.Errorf("%q is not http://host:port: %w", s, errors.Unwrap(err))
	}
	host := u.Hostname()
	port := u.Port()
	n, err := strconv.ParseUint(port, 10, 16)
	switch {
	case host == "" || port == "":
		return "", fmt.Errorf("%q must contain host:port", s)
	case strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" || u.User != nil:
		return "", fmt.Errorf("%q must contain only http://host:port", s)
	case err != nil || n == 0:
		return "", fmt.Errorf("%q has an invalid port", s)
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	} else {
		host = strings.ToLower(host)
	}
	u = &url.URL{Scheme: scheme, Host: net.JoinHostPort(host, strconv.FormatUint(n, 10))}
	return u.String(), nil
}

// DescribePeers returns the IDs and URLs of peers for log messages and errors.
func DescribePeers(c []ClusterEntry) string {
	var b []string
	for _, m := range c {
		b = append(b, fmt.Sprintf("%d (%s)", m.ID, m.URL))
	}
	return strings.Join(b, ", ")
}

// Host returns the host name or IP address in a URL, or "" if it has none.
func Host(s string) string {
	u, err := url.Parse(s)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

// SecondClusterHint says what to do if members of another cluster are calling this member's peer URL.
const SecondClusterHint = "if this member has lost its data and has created a second cluster, stop it, " +
	"move its data directory away, and start it with --replace (or PONTOON_REPLACE=true) while the others are running"
