package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/httpapi"
	"pontoon/internal/replication/consensus"
)

// This file contains the handlers for raftexample's four requests, and the path of a membership change to confChangeC.
//
// Package httpapi routes a request, checks its token and parses its options before it calls a handler. If the handler
// returns an error, package httpapi sends it as the response. It also has the handlers for all other requests, such as
// those below /v1, which consist of the same steps.

// handlers returns the handlers for raftexample's requests.
func (s *kvstore) handlers() httpapi.Handlers {
	return httpapi.Handlers{PutKey: s.putKey, GetKey: s.getKey, AddMember: s.addMember, RemoveMember: s.removeMember}
}

// putKey serves PUT /{key}. Propose sends the command to proposeC, and returns when it is committed and applied.
func (s *kvstore) putKey(c *httpapi.Call) error {
	put, err := c.ParsePut()
	if err != nil {
		return err
	}
	result, err := c.Execute(s.Propose, put)
	if err != nil {
		return err
	}
	c.WritePutResult(&put, &result)
	return nil
}

// getKey serves GET /{key}. Get waits until this member has applied every write that was acknowledged earlier.
func (s *kvstore) getKey(c *httpapi.Call) error {
	key, err := c.ParseGet()
	if err != nil {
		return err
	}
	entry, revision, err := c.Lookup(s.Get, key)
	if err != nil {
		return err
	}
	return c.WriteEntry(&entry, revision)
}

// addMember serves POST /{id}, whose body is the peer URL. AddMember has the leader send the change to its confChangeC.
func (s *kvstore) addMember(c *httpapi.Call) error {
	member, err := c.ParseNewMember()
	if err != nil {
		return err
	}
	return c.ChangeCluster(func(ctx context.Context) error {
		_, _, err := s.AddMember(ctx, member)
		return err
	})
}

// removeMember serves DELETE /{id}. RemoveMember has the leader send the change to its confChangeC.
func (s *kvstore) removeMember(c *httpapi.Call) error {
	id, force, err := c.ParseRemoval()
	if err != nil {
		return err
	}
	return c.ChangeCluster(func(ctx context.Context) error { return s.RemoveMember(ctx, id, force) })
}

// Membership changes. Package membership has their rules. Only the leader knows which members are alive and which have
// caught up, so a member forwards the request to it.

// AddMember adds a member as a learner, which the leader promotes to voter when it has caught up: a voter without data
// would only weaken the quorum.
func (s *kvstore) AddMember(ctx context.Context, spec api.MemberAdd) (api.Member, bool, error) {
	url, err := membership.ParseURL(spec.PeerURL)
	if err != nil {
		return api.Member{}, false, fmt.Errorf("%w: peer URL: %v", errs.BadRequest, err)
	}
	made, err := s.node.changeMembers(ctx, membership.TableChange{Op: membership.OpAdd,
		Member: membership.Member{ID: spec.ID, PeerURLs: []string{url}, Learner: true, Promote: !spec.Learner}})
	if err != nil {
		return api.Member{}, false, err
	}
	m, ok := s.node.Table().Get(cmp.Or(spec.ID, s.node.Table().IDByURL(url))) // the leader may have chosen the ID
	if !ok {
		return api.Member{}, false, errs.CommitTimeout // this member did not learn about it in time
	}
	return s.Describe(m), made, nil
}

// RemoveMember removes a member. It is not an error if no member has this ID.
func (s *kvstore) RemoveMember(ctx context.Context, id uint64, force bool) error {
	change := membership.TableChange{Op: membership.OpRemove, Member: membership.Member{ID: id}, Force: force}
	_, err := s.node.changeMembers(ctx, change)
	return err
}

// UpdateMember changes the peer URL of a member.
func (s *kvstore) UpdateMember(ctx context.Context, id uint64, peerURL string) error {
	url, err := membership.ParseURL(peerURL)
	if err != nil {
		return fmt.Errorf("%w: peer URL: %v", errs.BadRequest, err)
	}
	change := membership.TableChange{Op: membership.OpUpdate, Member: membership.Member{ID: id, PeerURLs: []string{url}}}
	_, err = s.node.changeMembers(ctx, change)
	return err
}

// PromoteMember makes a learner a voter, if it has caught up.
func (s *kvstore) PromoteMember(ctx context.Context, id uint64) error {
	_, err := s.node.changeMembers(ctx, membership.TableChange{Op: membership.OpPromote, Member: membership.Member{ID: id}})
	return err
}

// TransferLeader transfers leadership, and returns when this member knows the new leader.
func (s *kvstore) TransferLeader(ctx context.Context, to uint64) error {
	change := membership.TableChange{Op: membership.OpTransferLeader, Member: membership.Member{ID: to}}
	_, err := s.node.changeMembers(ctx, change)
	if errors.Is(err, errs.CommitTimeout) {
		return errs.TransferTimeout
	}
	return err
}

// changeMembers has the leader make a change, and returns when this member knows about it. made is false if there was
// nothing to change. If the leader fails before it has responded, the next one gets the request: a change has no effect
// the second time.
func (n *raftNode) changeMembers(ctx context.Context, c membership.TableChange) (made bool, err error) {
	c.Version = membership.ChangeVersion
	unknown := false // a leader may have made the change
	for {
		err = n.linearize(ctx) // so there is a leader, and this member's table is not outdated
		if !unknown && (errors.Is(err, errs.NoLeader) || errors.Is(err, errs.Outdated) || errors.Is(err, errs.DiskHangs)) {
			return false, err
		}
		if err == nil {
			if now, ok := n.Table().Get(c.Member.ID); ok && c.Op == membership.OpUpdate {
				c.Was = &now
			}
			err = n.askLeader(ctx, c)
		}
		switch {
		case err == nil, errors.Is(err, membership.ErrNoChange):
			if late := n.linearize(ctx); late != nil {
				n.log.Debug("a membership change was made, but is not known here yet", zap.Error(late))
			}
			made = unknown || err == nil
			frontend.ReportChange(ctx, made)
			return made, nil
		case errors.Is(err, errs.CommitTimeout), unknown && errs.Find(err).Status == http.StatusServiceUnavailable:
			unknown = true
		case errors.Is(err, errs.NoLeader), errors.Is(err, errs.ReadTimeout), errors.Is(err, membership.ErrConflict):
		default:
			return false, err
		}
		select {
		case <-time.After(n.cfg.TickInterval / 10):
			continue
		case <-n.doneC:
		case <-ctx.Done():
		}
		if unknown {
			return false, errs.CommitTimeout
		}
		return false, errs.NotProposed
	}
}

// askLeader has the current leader make a change. It returns errs.NoLeader if no leader has received it, and
// errs.CommitTimeout if the outcome is unknown.
func (n *raftNode) askLeader(ctx context.Context, c membership.TableChange) error {
	changed, soft := n.view.Soft.Watch()
	switch soft.Lead {
	case raft.None:
		return errs.NoLeader
	case n.cfg.ID:
		return n.Change(ctx, c)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	response := make(chan error, 1)
	go func() { response <- n.tr.Change(ctx, types.ID(soft.Lead), c) }()
	select {
	case err := <-response:
		return err
	case <-changed: // the former leader may hang
		return errs.CommitTimeout
	}
}

// Change makes a change if this member is the leader. Its errors are those of askLeader.
func (n *raftNode) Change(ctx context.Context, c membership.TableChange) error {
	change := consensus.NewChangeRequest(ctx, c)
	select {
	case n.confChangeC <- change:
	case <-ctx.Done():
		return errs.MembershipInProgress
	case <-n.doneC:
		return errs.NoLeader
	}
	select {
	case err := <-change.Done():
		return err
	case <-ctx.Done():
		return errs.CommitTimeout
	}
}
