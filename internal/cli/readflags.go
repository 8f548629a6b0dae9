package cli

import (
	"maps"
	"net/http"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/core"
)

// readFlags are --at, --revision and --stale, which select the state of the store that a command reads.
type readFlags struct {
	moment url.Values
	stale  *bool
}

func addReadFlags(c *cobra.Command) readFlags {
	return readFlags{
		moment: core.AddMomentFlags(c, "at", "read from the history, as of"),
		stale: c.Flags().Bool("stale", false,
			"read from the first member that responds, even without a majority; the latest writes may be missing"),
	}
}

// query returns the query options for a single request.
func (f readFlags) query() url.Values {
	q := maps.Clone(f.moment)
	if *f.stale {
		q.Set("consistency", "stale")
	}
	return q
}

// options returns the options for reading the keys under prefix. With --at, it asks a member for the revision.
func (f readFlags) options(c *core.Call, prefix string) (o client.ReadOptions, err error) {
	o.Stale = *f.stale
	q := f.query()
	switch {
	case q.Has("revision"):
		o.Revision, err = strconv.ParseInt(q.Get("revision"), 10, 64)
	case q.Has("at"):
		q.Set("prefix", prefix)
		q.Set("count", "true")
		var list api.List
		err = c.Do(c.Context(), http.MethodGet, "/v1/kv?"+q.Encode(), nil, &list)
		o.Revision = list.Revision
	}
	return o, err
}
