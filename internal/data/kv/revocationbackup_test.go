package kv

import (
	"fmt"
	"testing"
)

func restoreRevocations(saved ...SavedToken) Command {
	return Command{Op: OpRestoreRevocations, Saved: saved}
}

// The encoding is part of the formats of backups and of the log. Never change it.
func TestSavedRevocationFormat(t *testing.T) {
	s := NewState()
	apply(t, s, revised(1, createToken("web", 0, Rights{})), revised(5000, deleteToken("web")))
	var got string
	s.SaveTokens(&AllRights, 9000, func(name string, data []byte) { got += fmt.Sprintf("%s %x", name, data) })
	const want = "web 037765620000000000000000000000000000000000000000000000000000000000000000000000e807" +
		"0000000000000000000000000000000000000000000000000000000000000000000000000001000000028827"
	if got != want {
		t.Errorf("the backup has %s, want %s", got, want)
	}
	s.SaveTokens(&Rights{Grants: AllRights.Grants, Tokens: true}, 9000, func(name string, _ []byte) {
		t.Errorf("a backup without all rights has %q, want no revocations", name)
	})
}

// A restore never moves a revocation back, changes no existing token, and does not make the state require tokens.
func TestRestoreRevocations(t *testing.T) {
	s := NewState()
	apply(t, s, restoreRevocations(SavedRevocation("later", 7), SavedRevocation("earlier", 3)))
	if s.NeedsToken() {
		t.Error("the state requires tokens after a restore of revocations, want it to stay open")
	}
	apply(t, s, revised(1, createToken("used", 0, Rights{})))
	apply(t, s, restoreRevocations(SavedRevocation("later", 5), SavedRevocation("earlier", 5), SavedRevocation("used", 5)))
	_, s = restore(t, snapshot(t, nil, s))
	for name, want := range map[string]int64{"later": 7, "earlier": 5, "used": 0} {
		if got, _ := s.tokens.revoked.byName.Get(name); got != want {
			t.Errorf("%s is revoked at %d, want %d", name, got, want)
		}
	}
}

func TestRestoredRevocationsAreLimited(t *testing.T) {
	s := NewState()
	apply(t, s, restoreRevocations(SavedRevocation("used", 1)), revised(1, createToken("used", 0, Rights{})))
	var saved []SavedToken
	for i := range maxRevocations + 100 {
		saved = append(saved, SavedRevocation(fmt.Sprint(i), int64(i+2)))
	}
	apply(t, s, restoreRevocations(saved...))

	if n := s.tokens.revoked.byName.Len(); n != maxRevocations {
		t.Errorf("%d revocations remain, want %d", n, maxRevocations)
	}
	for name, want := range map[string]bool{"used": true, "100": false, "101": true} {
		if _, kept := s.tokens.revoked.byName.Get(name); kept != want {
			t.Errorf("the revocation of %q was kept: %t, want %t", name, kept, want)
		}
	}
}
