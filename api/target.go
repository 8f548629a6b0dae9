package api

import (
	"net/url"
	"strings"
)

// ClusterHeader is the response header in which lists, watches and errors with a CurrentRevision name the cluster that
// has answered, as in [Status].ClusterID. Revisions of different clusters are unrelated, so a client that sees another
// ID must list again. A missing header says nothing about the cluster.
const ClusterHeader = "Kv-Cluster"

// KeyTarget returns the percent-encoded path and query of a request for a key. options may be nil.
func KeyTarget(key string, options url.Values) string { return target("/v1/kv/", "key", key, options) }

// TokenTarget is like [KeyTarget], for the token with a name.
func TokenTarget(name string) string { return target("/v1/tokens/", "name", name, nil) }

// target appends name to base, or puts it in a query option if a proxy could change it there. Slashes in the path are
// not encoded, because Apache rejects %2F.
func target(base, option, name string, options url.Values) string {
	query := options.Encode()
	if !FitsInPath(name) {
		return strings.TrimSuffix(base+"?"+option+"="+url.QueryEscape(name)+"&"+query, "&")
	}
	path := base + strings.ReplaceAll(url.PathEscape(name), "%2F", "/")
	if query == "" {
		return path
	}
	return path + "?" + query
}

// FitsInPath reports whether proxies leave a key or a name unchanged at the end of a path. They merge repeated slashes,
// resolve the segments "." and "..", and reject NUL, even if these are percent-encoded. They leave the query alone.
func FitsInPath(name string) bool {
	if strings.HasPrefix(name, "/") || strings.Contains(name, "//") || strings.Contains(name, "\x00") {
		return false
	}
	for segment := range strings.SplitSeq(name, "/") {
		if segment == "." || segment == ".." {
			return false
		}
	}
	return true
}
