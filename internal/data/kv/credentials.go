package kv

import "encoding/binary"

// CheckedCredentials describes the credentials that a member accepted for a command. Any amount of time can pass before
// the command is applied, and the member may have been lagging, so the state machine decides whether the credentials
// are still valid. The zero value, which a member uses for its own commands, is always valid.
//
// The state contains the secrets of tokens, so it checks those itself. It does not contain the cluster's secret or the
// trusted certificate authorities, which each member reads from its files. A member therefore proposes an
// OpCredentialsChanged after these files have changed. From then on, the state machine refuses all commands that were
// checked earlier, on any member. The members that proposed them check the credentials again and, if the credentials
// are still valid, repeat the proposals. See docs/decisions/state.md for the rationale.
type CheckedCredentials struct {
	// Secret is the SecretID of the token's secret. It is zero if the client used a certificate, the root token or no
	// token.
	Secret uint64
	// Version is the value of State.CredentialsVersion before the credentials were checked. It is zero if no change to
	// those files can revoke them.
	Version uint64
}

// SecretID shortens the hash of a token's secret for CheckedCredentials.Secret. The ID authenticates nobody: it only
// tells the secrets of one token apart.
func SecretID(hash [32]byte) uint64 { return binary.BigEndian.Uint64(hash[:]) }

// matches reports whether c names no secret, or names the current or previous secret of t.
func (c CheckedCredentials) matches(t *Token) bool {
	return c.Secret == 0 || c.Secret == SecretID(t.Hash) || c.Secret == SecretID(t.Previous)
}

// CredentialsVersion returns a number that starts at 1, and increases with each OpCredentialsChanged.
func (s *State) CredentialsVersion() uint64 { return s.tokens.credentialChanges + 1 }

func (s *State) countCredentialChange(*Command, uint64) Result {
	s.tokens.credentialChanges++
	return Result{Revision: s.revision}
}

// hasStaleCredentials reports whether an OpCredentialsChanged was applied after the command's credentials were checked.
func (s *State) hasStaleCredentials(c *Command) bool {
	return c.Credentials.Version != 0 && c.Credentials.Version < s.CredentialsVersion()
}
