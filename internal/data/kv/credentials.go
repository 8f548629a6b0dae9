package kv

import "encoding/binary"

// CheckedCredentials describes the credentials that a member accepted for a command. Any amount of time can pass before the command
// is applied, and the member may have been lagging, so the state machine decides whether the credentials are still
// valid. The zero CheckedCredentials, which a member uses for its own commands, is always valid.
//
// The state contains the secrets of tokens, so it checks those itself. It does not contain the cluster's secret or the
// trusted certificate authorities, which each member reads from its files. A member therefore proposes an OpFence after
// these files have changed. The fence makes the state machine refuse all commands that were checked earlier, on any
// member. The members that proposed them check the credentials again and, if these are still valid, repeat the
// proposals.
type CheckedCredentials struct {
	Secret    uint64 // SecretID of the token's secret; zero if the client used a certificate, the root token or no token
	NextFence uint64 // State.NextFence before the credentials were checked; zero if no file can revoke them
}

// SecretID shortens the hash of a token's secret for CheckedCredentials.Secret. The ID authenticates nobody: it only tells the
// secrets of one token apart.
func SecretID(hash [32]byte) uint64 { return binary.BigEndian.Uint64(hash[:]) }

// matches reports whether p names no secret, or names t's current or previous secret.
func (p CheckedCredentials) matches(t *Token) bool {
	return p.Secret == 0 || p.Secret == SecretID(t.Hash) || p.Secret == SecretID(t.Previous)
}

// NextFence returns the number of the next OpFence. The first one is 1.
func (s *State) NextFence() uint64 { return s.tokens.fences + 1 }

func (s *State) countFence(*Command, uint64) Result {
	s.tokens.fences++
	return Result{Revision: s.revision}
}

// fenced reports whether an OpFence was applied after the command's credentials were checked.
func (s *State) fenced(c *Command) bool {
	return c.Credentials.NextFence != 0 && c.Credentials.NextFence < s.NextFence()
}
