package httpapi

import (
	"net/http"
	"slices"
	"strings"

	"pontoon/api"
	"pontoon/internal/base/errs"
)

// checkOrigin rejects changes that the web pages of other sites request through a user's browser, and does not let
// these pages read responses. The consoles of the other members may do both, because they continue on this member when
// their own stops. For them, it adds the headers of the CORS protocol.
func (c *Call) checkOrigin() error {
	if c.onEtcdPort {
		return c.checkEtcdPortOrigin()
	}
	origin := c.r.Header["Origin"]
	fromMember := len(origin) == 1 &&
		slices.ContainsFunc(c.api.backend.Members(), func(m api.Member) bool { return serves(m, origin[0]) })
	if !fromMember {
		if err := c.api.origins.Check(c.r); err != nil {
			return &errs.Error{Err: errs.CrossOrigin, Detail: err.Error()}
		}
		return nil
	}

	h := c.out.header()
	h["Access-Control-Allow-Origin"] = origin // without Allow-Credentials, so browsers send no client certificate
	h["Access-Control-Expose-Headers"] = []string{api.ClusterHeader}
	if c.r.Method == http.MethodOptions {
		h["Access-Control-Allow-Methods"] = []string{"GET, PUT, POST, DELETE"}
		h["Access-Control-Allow-Headers"] = []string{"Authorization, Content-Type, Idempotency-Key, If-Match, If-None-Match, Prefer"}
		h["Access-Control-Max-Age"] = []string{"600"}
	}
	return nil
}

// serves reports whether a member serves the console at an origin. Users may open a member on their own machine as
// localhost.
func serves(m api.Member, origin string) bool {
	origin = strings.Replace(origin, "//localhost:", "//127.0.0.1:", 1)
	return m.ClientURL != "" && strings.TrimSuffix(m.ClientURL, "/") == origin
}
