package kv

import (
	"errors"
	"io"

	"pontoon/internal/data/history"
)

// A state in format 12 differs from the current one only in its history; see history.Recorder.LeaveFormat12. Its
// snapshots have the same version, so the caller must know their format.

// ReadFormat12Snapshot is like ReadSnapshot for a file in format 12. The state keeps that format in its checksums and
// snapshots until LeaveFormat12 is called.
func ReadFormat12Snapshot(r io.Reader) (header []byte, s *State, err error) {
	return readSnapshot(r, history.NewFormat12Decoder())
}

// LeaveFormat12 converts the state to the current format, and reports whether it had format 12. All members must call
// it at the same log entry.
func (s *State) LeaveFormat12() bool { return s.history.LeaveFormat12() }

// maxFormat12TTL is the longest TTL that builds with format 12 can decode. A longer one in the log would stop them.
const maxFormat12TTL = leapYear

// ForFormat12 returns c in a form that builds with format 12 can decode. Like those builds, it shortens a new lease,
// whose result shows the TTL, and rejects other commands with a longer TTL.
func (c *Command) ForFormat12() (*Command, error) {
	hasLongTTL := func(o TxnOp) bool { return o.TTL > maxFormat12TTL }
	if c.TTL <= maxFormat12TTL && !c.Txn.has(hasLongTTL) {
		return c, nil
	}
	if c.Op != OpGrant {
		return nil, errors.New("a TTL above 366 days requires feature level 2")
	}
	shortened := *c
	shortened.TTL = maxFormat12TTL
	return &shortened, nil
}
