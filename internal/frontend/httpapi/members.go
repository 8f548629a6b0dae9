package httpapi

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"strconv"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// This file has the calls about members and the leader.

const (
	maxPeerURLBytes = 2 << 10  // maximum size of a body with a peer URL
	maxJSONBytes    = 16 << 10 // maximum size of the JSON bodies of these calls, and of those about leases and tokens
)

// memberID returns the ID in the path.
func (c *Call) memberID() (uint64, error) {
	if c.route.isClassic() {
		return c.classicMemberID()
	}
	id, ok := parseMemberID(c.req.Target)
	if !ok {
		return 0, &errs.Error{
			Err:    errs.BadRequest,
			Detail: "invalid member ID " + errs.Quote(c.req.Target),
			Hint:   "a member ID is a decimal number without leading zeros; GET /v1/members lists the IDs",
		}
	}
	return id, nil
}

// classicMemberID returns the ID in the path of one of raftexample's calls.
func (c *Call) classicMemberID() (uint64, error) {
	key, err := decodeKey(c.req.Target)
	if err != nil {
		return 0, err
	}
	id, ok := parseMemberID(key)
	if ok {
		return id, nil
	}
	failure := &errs.Error{
		Err:    errs.BadRequest,
		Detail: "the path is not a member ID",
		Hint:   c.classicHint(key, "{id}"),
	}
	return 0, &httpError{err: failure, firstLine: "Failed on " + c.r.Method}
}

// classicHint names the requests that are meant by one of raftexample's calls: one for a key, the other for a member.
func (c *Call) classicHint(key, member string) string {
	if c.r.Method == http.MethodDelete {
		return "delete a key with DELETE " + kvPath(key) + "; remove a member with DELETE /v1/members/" + member
	}
	return "write a key with PUT " + kvPath(key) + "; add a member with POST /v1/members"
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

// ParseNewMember returns the member that POST /{id} adds. The body is its peer URL.
func (c *Call) ParseNewMember() (api.MemberAdd, error) {
	id, err := c.memberID()
	if err != nil {
		return api.MemberAdd{}, err
	}
	body, err := c.readText(maxPeerURLBytes)
	if err != nil {
		return api.MemberAdd{}, err
	}
	peerURL := string(bytes.TrimSpace(body)) // editors and echo append a line break
	if err := frontend.CheckPeerURL(peerURL); err != nil {
		return api.MemberAdd{}, &errs.Error{Err: err, Hint: c.classicHint(strconv.FormatUint(id, 10), "")}
	}
	return api.MemberAdd{ID: id, PeerURL: peerURL}, nil
}

// ParseRemoval returns the ID of the member to remove, and whether to remove it even if that puts the quorum at risk.
func (c *Call) ParseRemoval() (id uint64, force bool, err error) {
	id, err = c.memberID()
	return id, c.opt.isOn(optForce), err
}

func (c *Call) removeMember() error {
	id, force, err := c.ParseRemoval()
	if err != nil {
		return err
	}
	return c.respondToChange(func(ctx context.Context) error { return c.api.backend.RemoveMember(ctx, id, force) })
}

// ChangeCluster calls change, subject to the request limits. For raftexample's calls, it returns errs.AmbiguousPath
// instead if the member's ID is also the name of a key.
func (c *Call) ChangeCluster(change func(context.Context) error) error {
	c.audited = true
	return c.req.ChangeCluster(func(ctx context.Context) error {
		if err := c.checkNoKey(ctx); err != nil {
			return err
		}
		return change(ctx)
	})
}

// respondToChange calls ChangeCluster, and responds with 204 if it succeeds.
func (c *Call) respondToChange(change func(context.Context) error) error {
	if err := c.ChangeCluster(change); err != nil {
		return err
	}
	c.WriteHeader(http.StatusNoContent)
	return nil
}

// checkNoKey is for raftexample's calls that change the members. It returns an error if a key has the same name as the
// member, because the client may have meant the key, unless it is not allowed to read it.
func (c *Call) checkNoKey(ctx context.Context) error {
	if !c.route.isClassic() {
		return nil
	}
	key, err := c.key()
	if err != nil {
		return err
	}
	if c.req.CheckRead(record.SingleKey(key)) != nil {
		return nil
	}

	_, _, err = c.api.backend.Get(ctx, key, frontend.ReadOptions{})
	switch {
	case errors.Is(err, errs.KeyNotFound):
		return nil
	case err != nil:
		return &httpError{err: err, outcome: api.OutcomeNotApplied}
	}
	return &errs.Error{
		Err:    errs.AmbiguousPath,
		Hint:   c.classicHint(key, key),
		Detail: "there is a key with this name, but " + c.r.Method + " /" + key + " changes the members",
	}
}

func (c *Call) listMembers() error {
	return c.writeJSON(http.StatusOK, api.MemberList{Members: c.api.backend.Members()})
}

func (c *Call) getLeader() error {
	for _, m := range c.api.backend.Members() {
		if m.Leader {
			return c.writeJSON(http.StatusOK, api.Leader{ID: m.ID, PeerURLs: m.PeerURLs, ClientURL: m.ClientURL})
		}
	}
	return errs.NoLeader
}

func (c *Call) addMember() error {
	var m api.MemberAdd
	_, err := c.readObject(map[string]any{"id": &m.ID, "peer_url": &m.PeerURL, "learner": &m.Learner}, "peer_url")
	if err != nil {
		return err
	}
	if err := frontend.CheckPeerURL(m.PeerURL); err != nil {
		return err
	}

	var added api.Member
	err = c.ChangeCluster(func(ctx context.Context) (err error) {
		var created bool
		if added, created, err = c.api.backend.AddMember(ctx, m); err != nil {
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

	c.w.Header()["Location"] = []string{"/v1/members/" + strconv.FormatUint(added.ID, 10)}
	return c.writeJSON(http.StatusCreated, added)
}

func (c *Call) updateMember() error {
	id, err := c.memberID()
	if err != nil {
		return err
	}
	var peerURL string
	if _, err := c.readObject(map[string]any{"peer_url": &peerURL}, "peer_url"); err != nil {
		return err
	}
	if err := frontend.CheckPeerURL(peerURL); err != nil {
		return err
	}
	return c.respondToChange(func(ctx context.Context) error { return c.api.backend.UpdateMember(ctx, id, peerURL) })
}

func (c *Call) promoteMember() error {
	id, err := c.memberID()
	if err != nil {
		return err
	}
	body, err := c.readBody(nil, maxJSONBytes)
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(body)) != 0 {
		return badRequest("the body must be empty")
	}
	return c.respondToChange(func(ctx context.Context) error { return c.api.backend.PromoteMember(ctx, id) })
}

func (c *Call) transferLeader() error {
	var to uint64
	if _, err := c.readObject(map[string]any{"to": &to}, "to"); err != nil {
		return err
	}
	c.req.Target = strconv.FormatUint(to, 10)
	return c.respondToChange(func(ctx context.Context) error { return c.api.backend.TransferLeader(ctx, to) })
}
