package httpapi

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/frontend"
)

// Proxies change some paths: they merge slashes, and resolve dots. So a client can leave the key or the name out of the
// path, and send it as a query option: /v1/kv/?key=/shop/database. This file turns such a request into the usual one
// before anything else looks at it, so that rights, the audit log and idempotency keys cannot tell the two apart.

// targetOptions has the query option that can replace the end of a route's path.
var targetOptions = map[string]string{
	"/v1/kv/{key}":      "key",
	"/v1/tokens/{name}": "name",
}

// resolveTarget moves the key or the name from the query to c.req.Target, if the path has none. A second one stays in
// the query, where it is an unknown option.
//
// A key that needs the query gets one spelling, even if it came in the path. Other paths keep theirs, because it is
// part of an idempotency key's fingerprint, on which members of all versions must agree.
func (c *Call) resolveTarget() error {
	option := targetOptions[c.route.path]
	switch {
	case option == "":
	case c.req.Target == "":
		return c.takeTargetFromQuery(option)
	case strings.Contains(c.req.Target, "%"):
		if name, err := decodeKey(c.req.Target); err == nil && !api.FitsInPath(name) {
			c.req.Target = escapePath(name)
		}
	}
	return nil
}

func (c *Call) takeTargetFromQuery(option string) error {
	pieces := strings.Split(c.opt.query, "&")
	i := slices.IndexFunc(pieces, func(piece string) bool { return strings.HasPrefix(piece, option+"=") })
	if i < 0 {
		return nil
	}
	name, err := url.QueryUnescape(strings.TrimPrefix(pieces[i], option+"="))
	if err != nil {
		return badRequest("query option " + errs.Quote(pieces[i]) + " is not valid percent-encoding")
	}
	c.req.Target = escapePath(name)
	c.opt.query = strings.Join(slices.Delete(pieces, i, i+1), "&")
	return nil
}

// targetKey returns the key in the path.
func targetKey(req *frontend.Request) (string, error) {
	key, err := decodeKey(req.Target)
	switch {
	case err != nil:
		return "", err
	case key == "":
		return "", errs.EmptyKey
	case len(key) > req.Limits.MaxKeyBytes:
		return "", &errs.Error{
			Err: errs.KeyTooLong,
			Detail: "the key has " + strconv.Itoa(len(key)) +
				" bytes; the limit is " + strconv.Itoa(req.Limits.MaxKeyBytes),
		}
	}
	return key, nil
}
