package kv

import (
	"slices"

	"pontoon/internal/data/codec"
)

// SavedToken is a token in a backup. The state's clock has no meaning in another cluster, so Expires and PreviousUntil
// are wall-clock times in Unix milliseconds. Expires applies only with a TTL.
type SavedToken struct {
	Token
	Expires  int64
	Disabled bool // the cluster did not require tokens
}

// MaxSavedName is the maximum length of a name in a backup. Role names are the longest because of their prefix.
const MaxSavedName = len(RolePrefix) + MaxName

// code also defines the format in backups, which all later versions must be able to read.
func (t *SavedToken) code(c *codec.Coder) {
	t.Token.code(c)
	t.Limits.code(c)
	c.Fixed(t.Previous[:])
	codec.Number(c, &t.PreviousUntil)
	codec.Number(c, &t.Expires)
	t.codeUser(c)
	t.codeFlags(c)
}

// Bits of the last number of a SavedToken. At level 1, that number is a boolean.
const (
	savedDisabled = 1 << iota
	savedRevoked  // Token.Revoked follows
)

func (t *SavedToken) codeFlags(c *codec.Coder) {
	flags := 0
	if t.Disabled {
		flags |= savedDisabled
	}
	if t.Revoked != 0 {
		flags |= savedRevoked
	}
	codec.Number(c, &flags)
	if flags&savedRevoked != 0 {
		codec.Number(c, &t.Revoked)
	}
	if !c.Decoding() {
		return
	}

	t.Disabled = flags&savedDisabled != 0
	if flags&^(savedDisabled|savedRevoked) != 0 || (flags&savedRevoked != 0 && t.Revoked <= 0) {
		c.Corrupt("invalid flags")
	}
}

// DecodeToken decodes and validates a token from SaveTokens.
func DecodeToken(data []byte) (t SavedToken, err error) {
	in := codec.Decoder(data)
	t.code(&in)
	if err := in.End(); err != nil {
		return t, err
	}
	return t, t.Validate()
}

// SaveTokens calls add with each token whose rights are included in r, encoded as a SavedToken. Users, roles and the
// revocations of unused names require all rights. now is the wall-clock time.
func (s *State) SaveTokens(r *Rights, now int64, add func(name string, data []byte)) {
	save := func(t SavedToken) {
		var out codec.Coder
		t.code(&out)
		add(t.Name, out.Encoded())
	}

	for _, t := range s.tokens.all() {
		if !r.Includes(&t.Rights) {
			continue
		}
		if t.User && !r.Includes(&AllRights) {
			continue
		}

		saved := SavedToken{
			Token:    t.Token,
			Expires:  now + s.timeLeft(t.expiry()),
			Disabled: !s.tokens.required,
		}
		saved.PreviousUntil = now + s.timeLeft(t.PreviousUntil)
		saved.Revoked, _ = s.tokens.revoked.byName.Get(t.Name)
		save(saved)
	}
	if r.Includes(&AllRights) {
		s.tokens.saveRevocations(save)
	}
}

// TokensChanged returns the wall-clock time of the latest command that has changed a token, a user or a role, in Unix
// milliseconds. It is 0 if there was none since the state was read from a snapshot.
func (s *State) TokensChanged() int64 { return s.tokensChanged }

// TokenHash returns a digest of the tokens, users, roles and revocations. It is 0 in a new state.
func (s *State) TokenHash() uint64 {
	return s.tokens.revoked.foldInto(s.tokens.sum + s.tokens.revision)
}

// restoreTokens creates the tokens of a backup whose names are not in use. They cannot be created one by one, because
// the first one would lock out an anonymous sender.
func (s *State) restoreTokens(c *Command, index uint64) Result {
	if why := s.checkRestore(c); why != NotRefused {
		return s.refuse(why)
	}

	if requiredTokens(c.Saved) && slices.ContainsFunc(c.Saved, s.isMissing) {
		s.requireTokens(c)
	}
	widened := s.widenedRoles(c.Saved)
	for _, saved := range c.Saved {
		if !s.isMissing(saved) {
			continue
		}
		saved.Roles = slices.DeleteFunc(slices.Clone(saved.Roles), func(role string) bool { return widened[role] })
		s.restoreToken(&saved, c, index)
	}
	s.countUsage()
	return Result{Revision: s.revision}
}

// checkRestore returns the reason to refuse an OpRestoreTokens, or NotRefused.
func (s *State) checkRestore(c *Command) Refusal {
	isNewAdmin := func(t SavedToken) bool { return s.isMissing(t) && t.IsAdmin() }
	hadTokens := s.tokens.required || s.tokens.revision > 0
	switch {
	case c.If.Kind == CheckAbsent && hadTokens:
		return RefusedCondition
	case c.By == Anonymous && requiredTokens(c.Saved) && !slices.ContainsFunc(c.Saved, isNewAdmin):
		return RefusedLastToken
	case !s.hasSpaceFor(c.Saved):
		return RefusedTooManyTokens
	}
	return NotRefused
}

// hasSpaceFor reports whether there is space for the saved tokens that do not exist yet.
func (s *State) hasSpaceFor(saved []SavedToken) bool {
	count := s.tokens.byName.Len()
	bytes := s.tokens.bytes
	for _, t := range saved {
		if s.isMissing(t) {
			count++
			bytes += t.Size()
		}
	}
	return count <= MaxTokens && bytes <= MaxTokenBytes
}

// requiredTokens reports whether the state of a backup required tokens.
func requiredTokens(saved []SavedToken) bool {
	return slices.ContainsFunc(saved, func(t SavedToken) bool { return !t.Disabled })
}

// isMissing reports whether no existing token has the saved token's name.
func (s *State) isMissing(t SavedToken) bool {
	_, exists := s.tokens.get(t.Name)
	return !exists
}

// widenedRoles returns the existing roles that permit more than they did in the backup. A restore never changes a role,
// so a restored user would gain rights through these roles.
func (s *State) widenedRoles(saved []SavedToken) map[string]bool {
	before := map[string]Rights{}
	for _, t := range saved {
		before[t.Name] = t.Rights
	}

	widened := map[string]bool{}
	for _, name := range s.Roles() {
		grants, _ := s.Role(name)
		old := before[RolePrefix+name]
		widened[name] = name != Root && !old.Includes(&Rights{Grants: grants})
	}
	return widened
}

// restoreToken creates one of the tokens in c.
func (s *State) restoreToken(saved *SavedToken, c *Command, index uint64) {
	// The upper limits matter if the clock of the old cluster was ahead. An expired token is removed by the next clock
	// advances.
	left := min(max(saved.Expires-c.Wall, 1), saved.TTL.Milliseconds())
	overlap := min(max(saved.PreviousUntil-c.Wall, 0), maxTokenTTL.Milliseconds())

	// A negative deadline is a remaining time, which starts to run at the next clock advance.
	t := token{Token: saved.Token, deadline: -left, index: index}
	t.Principal = principalOf(saved.Name, index)
	t.PreviousUntil = -overlap
	if overlap == 0 || t.Previous == [32]byte{} {
		t.dropPrevious()
	}
	if t.User {
		s.tokens.revision++
	}
	t.Revoked = 0
	s.tokens.set(t)
	if c.Revised && (saved.Revoked != 0 || t.TTL != 0) {
		s.tokens.revoke(t.Name, saved.Revoked)
	}
}
