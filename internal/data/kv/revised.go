package kv

import (
	"slices"

	"pontoon/internal/data/codec"
)

// Feature level 2 has revised some rules for access and leases. Logs of level 1 must replay as before, so the new rules apply only
// to commands that have Command.Revised:
//
//   - A user may renew the lease of another client (State.mayRenew).
//   - The first renewal of a granted lease needs no log entry (leases.grant).
//   - Deleting a token revokes its certificates permanently (revocations).
//   - Unchecked passwords are dropped when the state begins to require tokens (State.requireTokens).

// RevisedLevel is the feature level of revised commands.
const RevisedLevel = 2

// revisedBit marks a revised command in the log. It is added to the Op, so older members report an unknown operation.
const revisedBit Op = 1 << 6

// revisable lists the operations that the revised rules affect.
var revisable = []Op{OpGrant, OpKeepAlive, OpCreateToken, OpDeleteToken, OpRestoreTokens, OpAuth}

// AtLevel returns the command to propose in a cluster with the given feature level. It does not modify c.
func (c *Command) AtLevel(level int) *Command {
	if level < RevisedLevel || !slices.Contains(revisable, c.Op) {
		return c
	}
	revised := *c
	revised.Revised = true
	return &revised
}

// fieldLevel returns the feature level that the fields of the command need.
func (c *Command) fieldLevel() int {
	if c.Revised || slices.ContainsFunc(c.Saved, func(t SavedToken) bool { return t.Revoked != 0 }) {
		return RevisedLevel
	}
	return 1
}

// codeOp codes Op and Revised as one number.
func (c *Command) codeOp(coder *codec.Coder) {
	number := c.Op
	if c.Revised {
		number |= revisedBit
	}
	codec.Number(coder, &number)
	if coder.Decoding() {
		c.Revised = slices.Contains(revisable, number^revisedBit)
		c.Op = number
		if c.Revised {
			c.Op ^= revisedBit
		}
	}
}
