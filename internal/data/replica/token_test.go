package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// newTokenReplica returns a replica with lease 7, which has the key b/1, and the principal of a token that may write
// one key under a/.
func newTokenReplica(t *testing.T) (r *Replica, principal string) {
	r = &Replica{State: kv.NewClusterState()}
	app := kv.Token{Name: "app", Rights: kv.Rights{Grants: []kv.Grant{{Prefix: "a/", Write: true}}}}
	for _, result := range r.State.Apply(1, &kv.Batch{Commands: []kv.Command{
		{Op: kv.OpCreateToken, Token: &app},
		{Op: kv.OpUpdateToken, Key: "app", Update: &kv.Update{MaxKeys: new(int64(1))}},
		{Op: kv.OpGrant, Lease: 7, TTL: time.Hour},
		{Op: kv.OpPut, Key: "b/1", Lease: 7},
		{Op: kv.OpPut, Key: "a/1"},
	}}, nil) {
		if result.Refused != kv.NotRefused {
			t.Fatalf("a setup command returned %+v, want no refusal", result)
		}
	}
	app, _ = r.Token("app")
	return r, app.Principal
}

// A token can propose changes only to its own keys and leases.
func TestAllows(t *testing.T) {
	r, app := newTokenReplica(t)
	if r.allows(&kv.Command{Op: kv.OpPut, Key: "b/2", By: app}) {
		t.Error("the token may write a key outside its prefix")
	}
	if !r.allows(&kv.Command{Op: kv.OpPut, Key: "a/1", By: app}) {
		t.Error("the token may not write its own key")
	}
	if r.allows(&kv.Command{Op: kv.OpRevoke, Lease: 7, By: app}) {
		t.Error("the token may revoke another client's lease")
	}
}

// A token that may change nothing cannot propose even the commands that need no rights.
func TestReaderCannotPropose(t *testing.T) {
	r, _ := newTokenReplica(t)
	reader := kv.Token{Name: "reader", Rights: kv.Rights{Grants: []kv.Grant{{}}, Cluster: true}}
	r.State.Apply(2, &kv.Batch{Commands: []kv.Command{{Op: kv.OpCreateToken, Token: &reader}}}, nil)
	reader, _ = r.Token("reader")
	for _, c := range []kv.Command{
		{Op: kv.OpRevoke, Lease: 7},
		{Op: kv.OpRevoke, Lease: 8},
		{Op: kv.OpKeepAlive, Lease: 8},
		{Op: kv.OpTxn, Txn: &kv.Txn{}},
	} {
		c.By = reader.Principal
		if r.allows(&c) {
			t.Errorf("the reader may propose %+v", c)
		}
	}
}

// A command is rejected only if it still exceeds the quota after the member has caught up.
func TestCheckLimits(t *testing.T) {
	for _, row := range []struct {
		key, deleted  string // deleted while catching up
		failure, want error
	}{
		{"a/2", "b/1", nil, errs.QuotaExceeded},
		{"a/2", "a/1", nil, nil},
		{"a/2", "b/1", errs.NoLeader, errs.NoLeader},
		{"a/1", "b/1", errs.NoLeader, nil},
	} {
		r, app := newTokenReplica(t)
		err := r.checkLimits(t.Context(), &kv.Command{Op: kv.OpPut, Key: row.key, By: app}, func(context.Context) error {
			r.State.Apply(2, &kv.Batch{Commands: []kv.Command{{Op: kv.OpDelete, Key: row.deleted}}}, nil)
			return row.failure
		})
		if !errors.Is(err, row.want) {
			t.Errorf("checking a put of %s, with a catch-up that deletes %s and returns %v, returned %v, want %v",
				row.key, row.deleted, row.failure, err, row.want)
		}
	}
}
