package kv

import (
	"errors"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// A cluster that is created with --await-restore is closed to clients until one whole backup has been restored. Such a
// restore is a sequence of commands with the same Command.Restore:
//
//  1. OpBeginRestore deletes what earlier restores have written, and makes this restore the current one.
//  2. Ordinary commands skip revisions, and write the keys and the revocations.
//  3. OpFinishRestore creates the tokens and opens the cluster.
//
// Only the commands of the current restore take effect. The cluster therefore opens with the keys of exactly one
// backup, whether the other restores were interrupted or are still running. The latest restore wins, because a slow
// restore cannot be told from one whose member has crashed.
//
// A closed cluster has no tokens, so a restore that fails never locks out the operator who must repeat it. An open
// cluster never closes, so a member that has seen it open need not ask the others again.

// RestoreLevel is the feature level that a closed cluster has from its creation.
const RestoreLevel = 3

// awaitedRestore is the zero value in an open cluster.
type awaitedRestore struct {
	closed  bool
	current uint64 // Command.Restore of the latest OpBeginRestore, or zero if there was none
}

func (a *awaitedRestore) code(c *codec.Coder) {
	c.Bool(&a.closed)
	codec.Number(c, &a.current)
}

// NewClosedState returns the initial state of a new cluster that awaits a restore.
func NewClosedState() *State {
	s := NewClusterState()
	s.restore.closed = true
	return s
}

// AwaitsRestore reports whether the cluster is closed to clients.
func (s *State) AwaitsRestore() bool { return s.restore.closed }

// isSuperseded reports whether c belongs to a restore that can no longer open the cluster.
func (s *State) isSuperseded(c *Command) bool {
	if c.Op == OpBeginRestore {
		return !s.restore.closed
	}
	return c.Restore != 0 && c.Restore != s.restore.current
}

func (s *State) beginRestore(c *Command, _ uint64) Result {
	s.restore.current = c.Restore
	s.idempotency = newIdempotencyTable() // a stored result would stand for keys that no longer exist
	s.tokens.revoked = newTokens().revoked
	return s.deleteRange(&Command{Span: record.Span{}, By: c.By}, 0)
}

// finishRestore opens the cluster, unless the tokens are refused. It erases the history, because each earlier revision
// has only a part of the backup.
func (s *State) finishRestore(c *Command, index uint64) Result {
	tokens := *c
	tokens.Revised = true
	if result := s.restoreTokens(&tokens, index); result.Refused != NotRefused {
		return result
	}
	s.restore = awaitedRestore{}
	return s.eraseHistory(c, index)
}

// PreviewFinish returns a state without keys that has the tokens with which an OpFinishRestore would open the cluster.
// The result says whether the tokens would be refused.
func PreviewFinish(c *Command) (*State, Result) {
	s := NewClosedState()
	return s, s.finishRestore(c, 1)
}

func validateRestoreStep(c Command) error {
	if c.Restore == 0 {
		return errors.New("the restore is missing")
	}
	return validateRestoreTokens(c)
}

func savesTokens(c *Command) bool { return len(c.Saved) > 0 }

// codeRestoreAndOp codes Op. If the command belongs to a restore, opInRestore and the restore's number come first, so
// other commands have the same encoding as at earlier levels.
func (c *Command) codeRestoreAndOp(coder *codec.Coder) {
	if !coder.Decoding() && c.Restore != 0 {
		codec.Number(coder, new(opInRestore))
		codec.Number(coder, &c.Restore)
	}
	c.codeOp(coder)
	if coder.Decoding() && c.Op == opInRestore {
		codec.Number(coder, &c.Restore)
		if c.Restore == 0 {
			coder.Corrupt("restore number 0")
		}
		c.codeOp(coder)
	}
}
