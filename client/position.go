package client

import (
	"net/http"

	"pontoon/api"
)

// A revision has a meaning only in its cluster. If a store is rebuilt, or its address moves to another cluster, the same
// numbers stand for unrelated changes. So lists and watches compare the cluster IDs in their responses.

// position is a revision of a cluster.
type position struct {
	cluster  string // empty if no member has named it
	revision int64
}

func positionOf(change *api.Change) position { return position{change.ClusterID, change.Revision} }

// hasPassed reports whether a reader at p need not wait for target: it has that revision, or it reads another cluster.
func (p position) hasPassed(target position) bool {
	return p.revision >= target.revision || isOtherCluster(p.cluster, target.cluster)
}

// isOtherCluster reports whether two IDs are known, and differ.
func isOtherCluster(a, b string) bool { return a != "" && b != "" && a != b }

// checkCluster records the cluster that a response names. It returns an error if the request continues a list or a
// watch of another cluster.
func (c *Client) checkCluster(r *request, resp *http.Response) error {
	id := resp.Header.Get(api.ClusterHeader)
	if r.cluster == nil || id == "" {
		return nil
	}
	previous := *r.cluster
	if !isOtherCluster(previous, id) {
		if resp.StatusCode == http.StatusOK {
			*r.cluster = id
		}
		return nil
	}

	*r.cluster = id
	c.written.Store(0) // a higher revision of the previous cluster would hide the writes to this one
	return &Error{
		Title:   "Another cluster has responded",
		Detail:  "the earlier responses came from cluster " + previous + ", but this one is from cluster " + id,
		Status:  http.StatusGone,
		Code:    api.CodeRevisionCompacted,
		Outcome: api.OutcomeNotApplied,
		Hint:    "read the keys again; if the store was not replaced, check that all endpoints belong to the same cluster",
	}
}
