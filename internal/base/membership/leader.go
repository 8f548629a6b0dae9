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

// CheckChange returns why the leader must not propose c, or nil. m must be the leader's table after
// all committed entries. Once c is committed, only Apply decides.
func (m *Table) CheckChange(c TableChange, l Leader) error {
	x, ok := m.Get(c.Member.ID)
	if c.Op == OpTransferLeader {
		switch {
		case x.ID == l.ID:
			return ErrNoChange
		case !ok || x.Learner:
			return fmt.Errorf("%w: member %d is not a voter", errs.TransferRefused, c.Member.ID)
		case !l.Alive(x.ID):
			return fmt.Errorf("%w: member %d has not responded recently", errs.TransferRefused, x.ID)
		}
		return nil
	}

	if _, err := m.Apply(c); err != nil {
		return err
	}
	switch {
	case c.Op == OpPromote && !l.CaughtUp(x.ID):
		return fmt.Errorf("%w: member %d", errs.LearnerBehind, x.ID)
	case c.Successor != nil && l.Alive(x.ID):
		return fmt.Errorf("%w: member %d is still running; stop it first", errs.MemberExists, x.ID)
	case c.Op == OpRemove && !x.Learner && !c.Force:
		return m.checkQuorumWithout(x.ID, l)
	}
	return nil
}

// checkQuorumWithout returns an error if the available voters could not commit anything without
// member id. Only a voter that responds is available: if a process hangs, its connections stay
// open, and it may have sent messages a moment ago.
func (m *Table) checkQuorumWithout(id uint64, l Leader) error {
	left, up := 0, 0
	for _, v := range m.Voters() {
		if v == id {
			continue
		}
		left++
		if v == l.ID || l.Answered(v) {
			up++
		}
	}
	if need := left/2 + 1; up < need {
		return fmt.Errorf("%w: without member %d, only %d of %d voters would be available, but %d are required",
			errs.QuorumAtRisk, id, up, left, need)
	}
	return nil
}

// AssignID returns c with an ID for the added member, if the request does not contain one.
func (m *Table) AssignID(c TableChange) TableChange {
	urls := c.Member.PeerURLs
	if c.Op == OpAdd && c.Member.ID == 0 && len(urls) > 0 {
		c.Member.ID = cmp.Or(m.IDByURL(urls[0]), m.NextID())
	}
	return c
}
