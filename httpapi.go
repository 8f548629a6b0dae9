package main

import (
	"context"

	"pontoon/internal/frontend/httpapi"
)

// This file contains the handlers for raftexample's four requests.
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
