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
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// This file has the steps of raftexample's calls that change the members. Their paths can also be keys.

// ParseNewMember returns the member that POST /{id} adds. The body is its peer URL.
func (c *Call) ParseNewMember() (api.MemberAdd, error) {
	id, err := c.classicMemberID()
	if err != nil {
		return api.MemberAdd{}, err
	}
	body, err := c.body.readText(maxPeerURLBytes)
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
func (c *Call) ParseRemoval() (id uint64, mode membership.Removal, err error) {
	id, err = c.classicMemberID()
	return id, removalMode(&c.opt), err
}

// ChangeCluster calls change, subject to the request limits. It returns errs.AmbiguousPath instead if the member's ID
// is also the name of a key.
func (c *Call) ChangeCluster(change func(context.Context) error) error {
	return c.exec.changeCluster(func(ctx context.Context) error {
		if err := c.checkNoKey(ctx); err != nil {
			return err
		}
		return change(ctx)
	})
}

// WriteHeader sends a response without a body.
func (c *Call) WriteHeader(status int) { c.out.writeHeader(status) }

// checkNoKey returns an error if a key has the same name as the member, because the client may have meant the key,
// unless it is not allowed to read it.
func (c *Call) checkNoKey(ctx context.Context) error {
	key, err := targetKey(&c.req)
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
