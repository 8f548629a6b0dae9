package membership

import (
	"cmp"
	"fmt"

	"pontoon/internal/base/errs"
)

// Leader is what the leader knows about the other members. See CheckChange.
type Leader struct {
	ID       uint64
	Alive    func(uint64) bool // whether the member has responded recently
	Answered func(uint64) bool // whether it has responded since the change was requested
	CaughtUp func(uint64) bool // whether it has all entries that were in the log one election timeout ago
}

// CheckChange returns why the leader must not propose c, or nil. t must be the leader's table after
// all committed entries. Once c is committed, only Apply decides.
func (t *Table) CheckChange(c TableChange, l Leader) error {
	m, ok := t.Get(c.Member.ID)
	if c.Op == OpTransferLeader {
		switch {
		case m.ID == l.ID:
			return ErrNoChange
		case !ok || m.Learner:
			return fmt.Errorf("%w: member %d is not a voter", errs.TransferRefused, c.Member.ID)
		case !l.Alive(m.ID):
			return fmt.Errorf("%w: member %d has not responded recently", errs.TransferRefused, m.ID)
		}
		return nil
	}

	if _, err := t.Apply(c); err != nil {
		return err
	}
	switch {
	case c.Op == OpPromote && !l.CaughtUp(m.ID):
		return fmt.Errorf("%w: member %d", errs.LearnerBehind, m.ID)
	case c.Successor != nil && l.Alive(m.ID):
		return fmt.Errorf("%w: member %d is still running; stop it first", errs.MemberExists, m.ID)
	case c.Op == OpRemove && !m.Learner && !c.Force:
		return t.checkQuorumWithout(m.ID, l)
	}
	return nil
}

// checkQuorumWithout returns an error if the available voters could not commit anything without
// member id. Only a voter that responds is available: if a process hangs, its connections stay
// open, and it may have sent messages a moment ago.
func (t *Table) checkQuorumWithout(id uint64, l Leader) error {
	var remaining, available int
	for _, v := range t.Voters() {
		if v == id {
			continue
		}
		remaining++
		if v == l.ID || l.Answered(v) {
			available++
		}
	}
	if quorum := remaining/2 + 1; available < quorum {
		return fmt.Errorf("%w: without member %d, only %d of %d voters would be available, but %d are required",
			errs.QuorumAtRisk, id, available, remaining, quorum)
	}
	return nil
}

// AssignID returns c with an ID for the added member, if the request does not contain one.
func (t *Table) AssignID(c TableChange) TableChange {
	urls := c.Member.PeerURLs
	if c.Op == OpAdd && c.Member.ID == 0 && len(urls) > 0 {
		c.Member.ID = cmp.Or(t.IDByURL(urls[0]), t.NextID())
	}
	return c
}
