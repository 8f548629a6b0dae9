package kv

import (
	"cmp"
	"errors"
	"slices"
	"time"
)

// A backup contains the revocation of a name that is in use as part of its token. Each other revocation is saved as a
// token that has always been expired, and has neither a secret nor rights. Versions of feature level 2 omit such a
// token, so they can still read the backup, and a downgrade remains possible.

// SavedRevocation returns the saved form of a revocation at a wall-clock time in Unix milliseconds.
func SavedRevocation(name string, wall int64) SavedToken {
	return SavedToken{Token: Token{
		Name:    name,
		TTL:     time.Second,
		Revoked: wall,
		User:    true, // only a user may be called root
	}}
}

// IsRevocation reports whether t is a result of SavedRevocation.
func (t *SavedToken) IsRevocation() bool { return t.TTL != 0 && t.Expires == 0 && t.Revoked != 0 }

// RevokedUntil returns the wall-clock time up to which the certificates for a name are invalid, or 0.
func (s *State) RevokedUntil(name string) int64 {
	wall, _ := s.tokens.revoked.byName.Get(name)
	return wall
}

// saveRevocations calls add for each revoked name that is not in use.
func (ts *tokens) saveRevocations(add func(SavedToken)) {
	for name, wall := range ts.revoked.byName.Scan {
		if _, inUse := ts.get(name); !inUse && wall > 0 {
			add(SavedRevocation(name, wall))
		}
	}
}

func validateRestoreRevocations(c Command) error {
	isInvalid := func(t SavedToken) bool { return !t.IsRevocation() || t.Revoked < 0 || CheckTokenName(t.Name) != nil }
	if slices.ContainsFunc(c.Saved, isInvalid) {
		return errors.New("a saved revocation is invalid")
	}
	return nil
}

// restoreRevocations records the revocations of a backup. It skips names that are in use, because the backup may be
// from another cluster, and must not lock out the clients of this one.
func (s *State) restoreRevocations(c *Command, _ uint64) Result {
	revoked := &s.tokens.revoked
	for _, saved := range c.Saved {
		if s.isMissing(saved) {
			before, _ := revoked.byName.Get(saved.Name)
			revoked.set(saved.Name, max(before, saved.Revoked))
		}
	}
	s.tokens.trimRevocations()
	return Result{Revision: s.revision}
}

// trimRevocations forgets the earliest revocations of unused names until maxRevocations remain. Unlike tokens.revoke,
// it needs only one pass for any number of them.
func (ts *tokens) trimRevocations() {
	excess := ts.revoked.byName.Len() - maxRevocations
	if excess <= 0 {
		return
	}

	type revocation struct {
		name string
		wall int64
	}
	var unused []revocation // at most MaxTokens names are in use, so it has more than excess
	for name, wall := range ts.revoked.byName.Scan {
		if _, inUse := ts.get(name); !inUse {
			unused = append(unused, revocation{name, wall})
		}
	}
	slices.SortStableFunc(unused, func(a, b revocation) int { return cmp.Compare(a.wall, b.wall) })
	for _, earliest := range unused[:excess] {
		ts.revoked.drop(earliest.name)
	}
}
