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

// A token can write only its own keys, and cannot find out which leases other clients have.
func TestAuthorize(t *testing.T) {
	r, app := newTokenReplica(t)
	if _, ok := r.authorize(&kv.Command{Op: kv.OpPut, Key: "b/2", By: app}); ok {
		t.Error("the token may write a key outside its prefix")
	}
	own := &kv.Command{Op: kv.OpPut, Key: "a/1", By: app}
	if c, ok := r.authorize(own); !ok || c != own {
		t.Errorf("a put of its own key became %+v, %v", c, ok)
	}
	c, ok := r.authorize(&kv.Command{Op: kv.OpRevoke, Lease: 7, By: app})
	if _, exists := r.State.Lease(c.Lease); !ok || exists {
		t.Errorf("revoking another client's lease became %+v, %v; want a lease that does not exist", c, ok)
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
		if _, ok := r.authorize(&c); ok {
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
