package httpapi

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"strconv"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/frontend"
)

const (
	maxPeerURLBytes = 2 << 10  // maximum size of a body with a peer URL
	maxJSONBytes    = 16 << 10 // maximum size of the JSON bodies of these calls, and of those about leases and tokens
)

// memberCall is a request for /v1/members or /v1/leader.
type memberCall struct {
	req     *frontend.Request
	opt     *options
	body    *requestBody
	exec    *executor
	out     *response
	cluster frontend.Cluster
}

func newMemberCall(c *Call) memberCall {
	return memberCall{req: &c.req, opt: &c.opt, body: &c.body, exec: &c.exec, out: &c.out, cluster: c.api.backend}
}

// id returns the ID in the path.
func (c memberCall) id() (uint64, error) {
	id, ok := parseMemberID(c.req.Target)
	if !ok {
		return 0, &errs.Error{
			Err:         errs.BadRequest,
			Detail:      "invalid member ID " + errs.Quote(c.req.Target),
			Hint:        "a member ID is a decimal number without leading zeros; GET /v1/members lists the IDs",
			CommandHint: "a member ID is a decimal number without leading zeros; pontoon members lists the IDs",
		}
	}
	return id, nil
}

// parseMemberID accepts `[1-9][0-9]*`. It rejects leading zeros, because 010 may mean 8. A number with more than 64
// bits becomes the largest ID, which no member can have.
func parseMemberID(s string) (uint64, bool) {
	if s == "" || s[0] < '1' || s[0] > '9' {
		return 0, false
	}
	id, err := strconv.ParseUint(s, 10, 64)
	return id, err == nil || errors.Is(err, strconv.ErrRange)
}

func (c memberCall) list() error {
	return c.out.writeJSON(http.StatusOK, api.MemberList{Members: c.cluster.Members()})
}

func (c memberCall) getLeader() error {
	for _, m := range c.cluster.Members() {
		if m.Leader {
			return c.out.writeJSON(http.StatusOK, api.Leader{ID: m.ID, PeerURLs: m.PeerURLs, ClientURL: m.ClientURL})
		}
	}
	return errs.NoLeader
}

func (c memberCall) add() error {
	var m api.MemberAdd
	_, err := c.body.readObject(map[string]any{"id": &m.ID, "peer_url": &m.PeerURL, "learner": &m.Learner}, "peer_url")
	if err != nil {
		return err
	}
	if err := frontend.CheckPeerURL(m.PeerURL); err != nil {
		return err
	}

	var added api.Member
	err = c.exec.changeCluster(func(ctx context.Context) (err error) {
		var created bool
		if added, created, err = c.cluster.AddMember(ctx, m); err != nil {
			return err
		}
		c.req.Target = strconv.FormatUint(added.ID, 10)
		if !created {
			return &errs.Error{
				Err:    errs.MemberExists,
				Detail: "member " + c.req.Target + " already exists at " + m.PeerURL + "; nothing was changed",
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	c.out.header()["Location"] = []string{"/v1/members/" + strconv.FormatUint(added.ID, 10)}
	return c.out.writeJSON(http.StatusCreated, added)
}

// removalMode returns the kind of removal that the query options ask for.
func removalMode(o *options) membership.Removal {
	if o.isOn(optForce) {
		return membership.ForceRemoval
	}
	return membership.KeepQuorum
}

func (c memberCall) remove() error {
	id, err := c.id()
	if err != nil {
		return err
	}
	mode := removalMode(c.opt)
	return c.respondToChange(func(ctx context.Context) error { return c.cluster.RemoveMember(ctx, id, mode) })
}

func (c memberCall) update() error {
	id, err := c.id()
	if err != nil {
		return err
	}
	var peerURL string
	if _, err := c.body.readObject(map[string]any{"peer_url": &peerURL}, "peer_url"); err != nil {
		return err
	}
	if err := frontend.CheckPeerURL(peerURL); err != nil {
		return err
	}
	return c.respondToChange(func(ctx context.Context) error { return c.cluster.UpdateMember(ctx, id, peerURL) })
}

func (c memberCall) promote() error {
	id, err := c.id()
	if err != nil {
		return err
	}
	body, err := c.body.read(nil, maxJSONBytes)
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(body)) != 0 {
		return badRequest("the body must be empty")
	}
	return c.respondToChange(func(ctx context.Context) error { return c.cluster.PromoteMember(ctx, id) })
}

func (c memberCall) transferLeader() error {
	var to uint64
	if _, err := c.body.readObject(map[string]any{"to": &to}, "to"); err != nil {
		return err
	}
	c.req.Target = strconv.FormatUint(to, 10)
	return c.respondToChange(func(ctx context.Context) error { return c.cluster.TransferLeader(ctx, to) })
}

// respondToChange calls change within the request limits, and responds with 204 if it succeeds.
func (c memberCall) respondToChange(change func(context.Context) error) error {
	if err := c.exec.changeCluster(change); err != nil {
		return err
	}
	c.out.writeHeader(http.StatusNoContent)
	return nil
}
