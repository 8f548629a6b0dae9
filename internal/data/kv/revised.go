package kv

import (
	"slices"

	"pontoon/internal/data/codec"
)

// RevisedLevel is the feature level of commands with Command.Revised. Logs of level 1 must replay as before, so only
// these commands follow the rules that membership.Level lists for the bit. Do not add a rule to it.
const RevisedLevel = 2

// revisedBit marks a revised command in the log. It is added to the Op, so older members report an unknown operation.
const revisedBit Op = 1 << 6

// revisable lists the operations that the revised rules affect.
var revisable = []Op{OpGrant, OpKeepAlive, OpCreateToken, OpDeleteToken, OpRestoreTokens, OpAuth}

// takesSeries reports whether an operation executes a transaction. It is revised only if the command has a Series.
func (op Op) takesSeries() bool {
	return op.known() && slices.Contains(operations[op].fields, fieldTxn)
}

// AtLevel returns the command to propose in a cluster with the given feature level. It does not modify c.
func (c *Command) AtLevel(level int) *Command {
	isAffected := slices.Contains(revisable, c.Op) || (c.Series != 0 && c.Op.takesSeries())
	if level < RevisedLevel || !isAffected {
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

// codeOp codes Op and Revised as one number, and then the Series of a revised transaction.
func (c *Command) codeOp(coder *codec.Coder) {
	number := c.Op
	if c.Revised {
		number |= revisedBit
	}
	codec.Number(coder, &number)
	if coder.Decoding() {
		c.Revised = slices.Contains(revisable, number^revisedBit) || (number ^ revisedBit).takesSeries()
		c.Op = number
		if c.Revised {
			c.Op ^= revisedBit
		}
	}
	if c.Revised && c.Op.takesSeries() {
		codec.Number(coder, &c.Series)
	}
}
