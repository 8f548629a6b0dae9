package membership

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// ClusterEntry is an entry of --cluster. The ID is its position in the list, starting at 1, unless the
// entry has the form ID=URL.
type ClusterEntry struct {
	ID  uint64
	URL string
}

var idPrefix = regexp.MustCompile(`^([1-9][0-9]*)=`)

// ParsePeers parses "URL,URL" or "ID=URL,ID=URL". URLs and IDs must be unique.
//
// All returned URLs start with http://, so that lists that differ only in their schemes describe the same cluster.
func ParsePeers(s string) ([]ClusterEntry, error) {
	var entries []ClusterEntry
	for i, text := range strings.Split(s, ",") {
		position := uint64(i + 1)
		entry, err := parseEntry(text, position)
		if err != nil {
			return nil, err
		}
		for _, earlier := range entries {
			if earlier.ID == entry.ID || earlier.URL == entry.URL {
				return nil, fmt.Errorf("entry %d: duplicate %s", position, text)
			}
		}
		entries = append(entries, entry)
	}
	return entries, nil
}

// parseEntry parses the entry at the given position in the list. The entry is "URL" or "ID=URL".
func parseEntry(text string, position uint64) (ClusterEntry, error) {
	id := position
	text = strings.TrimSpace(text)
	if match := idPrefix.FindStringSubmatch(text); match != nil {
		var err error
		id, err = strconv.ParseUint(match[1], 10, 64)
		if err != nil || id > maxMemberID {
			return ClusterEntry{}, fmt.Errorf(
				"entry %d: invalid member ID %q (must be a decimal number from 1, without leading zeros)", position, match[1])
		}
		text = strings.TrimPrefix(text, match[0])
	}

	if text == "" || strings.Contains(text, " ") {
		return ClusterEntry{}, fmt.Errorf("entry %d is %q; expected URL,URL without spaces", position, text)
	}
	if name, _, ok := strings.Cut(text, "="); ok {
		return ClusterEntry{}, fmt.Errorf("entry %d: invalid member ID %q; it must be a number", position, name)
	}
	canonical, err := ParsePeerURL(text)
	if err != nil {
		return ClusterEntry{}, fmt.Errorf("entry %d: %v", position, err)
	}
	return ClusterEntry{ID: id, URL: WithScheme("http", canonical)}, nil
}

// ParsePeerURL is like ParseURL, but rejects a non-ASCII host, which would make the member table invalid.
func ParsePeerURL(s string) (string, error) {
	if strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII }) {
		return "", fmt.Errorf("%q must contain only ASCII; use an IP address, or write the host name in Punycode", s)
	}
	return ParseURL(s)
}

// ParseURL parses a peer URL or a client URL, which has the form http://host:port or https://host:port, and returns it
// in a canonical form.
func ParseURL(s string) (string, error) {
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
	portNumber, portErr := strconv.ParseUint(port, 10, 16)
	switch {
	case host == "" || port == "":
		return "", fmt.Errorf("%q must contain host:port", s)
	case strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" || u.User != nil:
		return "", fmt.Errorf("%q must contain only http://host:port", s)
	case portErr != nil || portNumber == 0:
		return "", fmt.Errorf("%q has an invalid port", s)
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	} else {
		host = strings.ToLower(host)
	}
	u = &url.URL{Scheme: scheme, Host: net.JoinHostPort(host, strconv.FormatUint(portNumber, 10))}
	return u.String(), nil
}

// Address returns a canonical URL without its scheme.
func Address(url string) string {
	return strings.TrimPrefix(strings.TrimPrefix(url, "http://"), "https://")
}

// WithScheme returns the canonical URL url with its scheme replaced.
func WithScheme(scheme, url string) string { return scheme + "://" + Address(url) }

// SameAddress reports whether two canonical URLs are equal except for their schemes. Such peer URLs identify the same
// member, because a member may enable or disable TLS.
func SameAddress(a, b string) bool { return Address(a) == Address(b) }

// IsAt reports whether url is one of the member's peer URLs, with either scheme.
func (m Member) IsAt(url string) bool {
	return slices.ContainsFunc(m.PeerURLs, func(own string) bool { return SameAddress(own, url) })
}

// DescribePeers returns the IDs and URLs of peers for log messages and errors.
func DescribePeers(peers []ClusterEntry) string {
	var texts []string
	for _, p := range peers {
		texts = append(texts, fmt.Sprintf("%d (%s)", p.ID, p.URL))
	}
	return strings.Join(texts, ", ")
}

// Host returns the host name or IP address in a URL, or "" if it has none.
func Host(s string) string {
	u, err := url.Parse(s)
	if err != nil {
		return ""
	}
	return u.Hostname()
}
