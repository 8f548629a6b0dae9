package access

import (
	"context"
	"errors"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// replayingTokens applies its log only when a request waits for the replay.
type replayingTokens struct {
	stateTokens
	log []kv.Command
}

func (r *replayingTokens) Replaying() bool { return r.log != nil }

func (r *replayingTokens) AwaitReplay(context.Context) error {
	r.Apply(1, &kv.Batch{Commands: r.log}, nil)
	r.log = nil
	return nil
}

// openCaller returns a client without credentials on a member that has a secret and --insecure.
func openCaller(tokens Tokens) *Caller {
	rootTokens := func() []string { return []string{rootToken} }
	return &Caller{Access: &Access{Tokens: tokens, Log: zap.NewNop(), Root: rootTokens, Open: true}}
}

func createToken(name string, rights kv.Rights) kv.Command {
	return kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: name, Rights: rights}}
}

// --insecure does not remove the requirement for tokens, not even before a restarted member has replayed its log.
func TestOpenMemberRequiresTokens(t *testing.T) {
	deadline := func() (context.Context, context.CancelFunc) { return context.WithCancel(t.Context()) }
	tokens := &replayingTokens{stateTokens: stateTokens{kv.NewClusterState()}}
	if err := openCaller(tokens).Authorize(ManageTokens, deadline); err != nil {
		t.Errorf("without any tokens, Authorize returned %v, want no error", err)
	}

	tokens.log = []kv.Command{createToken("admin", kv.AllRights)}
	for _, when := range []string{"during the replay", "after the replay"} {
		if err := openCaller(tokens).Authorize(NoRight, deadline); !errors.Is(err, errs.Unauthenticated) {
			t.Errorf("%s, Authorize returned %v, want %v", when, err, errs.Unauthenticated)
		}
	}
}

// A request that began before the first token was created continues only as long as the token "anonymous" has all
// rights.
func TestRequestContinuesAsAnonymous(t *testing.T) {
	readOnly := kv.Rights{Grants: []kv.Grant{{}}}
	for name, last := range map[string]kv.Command{
		"deleted":    {Op: kv.OpDeleteToken, Key: Anonymous},
		"restricted": {Op: kv.OpUpdateToken, Key: Anonymous, Update: &kv.Update{Rights: &readOnly}},
	} {
		state := kv.NewClusterState()
		c := openCaller(stateTokens{state})
		if err := c.Authorize(NoRight, nil); err != nil {
			t.Fatalf("Authorize: %v", err)
		}
		check := func(when string, want bool) {
			t.Helper()
			put := kv.Command{Op: kv.OpPut, Key: "k"}
			c.Sign(&put)
			if err := c.StillAllowed(); (err == nil) != want || state.Allowed(&put) != want {
				t.Errorf("anonymous was %s: StillAllowed returned %v and Allowed returned %t; want access: %t",
					when, err, state.Allowed(&put), want)
			}
		}
		state.Apply(1, &kv.Batch{Commands: []kv.Command{createToken(Anonymous, kv.AllRights)}}, nil)
		check("created", true)
		state.Apply(2, &kv.Batch{Commands: []kv.Command{last}}, nil)
		check(name, false)
	}
}

// Clients without a token may use all slots for as long as they have all rights.
func TestAnonymousKeepsItsLimits(t *testing.T) {
	for want, rights := range map[string]kv.Rights{"": kv.AllRights, "anonymous@1": {Cluster: true}} {
		c := Caller{Token: &kv.Token{Name: Anonymous, Principal: "anonymous@1", Rights: rights}}
		if got := c.Principal(); got != want {
			t.Errorf("with the rights %+v, Principal returned %q, want %q", rights, got, want)
		}
	}
}
