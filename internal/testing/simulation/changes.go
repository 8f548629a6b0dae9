package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/join"
	"pontoon/internal/testing/simulation/engine"
)

// changeMembers adds or removes a member.
func (w *world) changeMembers(m *member) {
	if w.changes > 0 || m.process == nil {
		return
	}
	table := m.process.table()
	voters := table.Voters()
	if len(voters) == 0 {
		return
	}
	if len(table.Removed) > 0 && w.faults.Chance(0.2) { // the ID of a removed member must be rejected
		w.proposeChange(m.process, addition(engine.Pick(w.faults, table.Removed), peerURL(0)))
		w.cover.Hit("removed/asks to come back")
		return
	}
	if len(w.members) < 9 && (len(voters) < 3 || w.faults.Chance(0.5)) {
		w.join(m)
		return
	}
	if len(voters) < 3 || len(w.newest.Table.Voters()) < 3 { // m may be behind; see lacksMajority
		return
	}
	w.mark("leave", m)
	w.proposeRemoval(m.process, engine.Pick(w.faults, table.Members).ID)
}

// addition returns the change that adds a member.
func addition(id uint64, url string) membership.TableChange {
	return membership.TableChange{
		Op:     membership.OpAdd,
		Member: membership.Member{ID: id, PeerURLs: []string{url}, Learner: true, Promote: true},
	}
}

func (w *world) join(m *member) {
	w.mark("join", m)
	w.proposeChange(m.process, addition(m.process.table().NextID(), w.addMember().url))
}

func (w *world) proposeRemoval(p *process, id uint64) {
	w.proposeChange(p, membership.TableChange{Op: membership.OpRemove, Member: membership.Member{ID: id}})
}

// proposeChange does what memberchange.Changer.Change does, without waiting. The result becomes true when the request
// has ended, successfully or not.
func (w *world) proposeChange(p *process, c membership.TableChange) (ended *bool) {
	w.changes++
	c.Version = membership.ChangeVersion
	b := p.node.Linearize()
	w.wake(p)
	over := false
	end := func() {
		if !over {
			over = true
			w.changes--
		}
	}
	ctx := &cancelableContext{}
	var pending *consensus.ChangeRequest
	var asked consensus.SoftState
	p.wait(func() bool {
		select {
		case <-b.Done():
		default:
			return over
		}
		if over || b.Err() != nil {
			end()
			return true
		}
		if now := p.status().SoftState; pending == nil || now != asked {
			if self, ok := p.table().Get(c.Member.ID); ok && c.Op == membership.OpUpdate {
				c.Was = &self
			}
			asked, pending = now, w.askLeader(ctx, p, now.Lead, c)
		}
		select {
		case err := <-pending.Done():
			if errors.Is(err, errs.NoLeader) || errors.Is(err, errs.CommitTimeout) {
				pending = nil
				return false
			}
			w.line(p.member.id, "membership change", c.Member.ID, 0, 0, fmt.Sprint(c.Op, err))
			if err == nil {
				w.cover.Hit("changed/" + string(c.Op))
			}
			end()
		default:
		}
		return over
	}, end)
	w.q.After(5*time.Second, func() { ctx.over = true; end() })
	return &over
}

// askLeader does what raftNode.askLeader does. If the leader cannot be reached, there is no response.
func (w *world) askLeader(ctx context.Context, p *process, lead uint64, c membership.TableChange) *consensus.ChangeRequest {
	pending := consensus.NewChangeRequest(ctx, c)
	if to := w.running(lead); to != nil && !w.isCut(p.member, to.member) {
		to.node.Change(pending)
		w.wake(to)
	}
	return pending
}

// cancelableContext is a context that ends in virtual time. Only Err is used.
type cancelableContext struct {
	over bool
	noContext
}

type noContext struct{}

func (noContext) Deadline() (time.Time, bool) { return time.Time{}, false }

func (noContext) Done() <-chan struct{} { return nil }

func (noContext) Value(any) any { return nil }

var errCanceled = errors.New("canceled")

func (c *cancelableContext) Err() error {
	if c.over {
		return errCanceled
	}
	return nil
}

// admit starts a new member with an empty disk.
func (w *world) admit(m *member, id uint64, table *membership.Table) {
	m.level = max(m.level, table.Level())
	m.bootstrap(id, table, true)
	if err := join.CheckJoin(table, w.config(m), m.disk.meta.InstanceID, peerURL(1)); err != nil {
		w.failf("member %d may not join: %v", m.id, err)
	}
	w.q.After(w.faults.Between(ms, 500*ms), func() { w.restart(m) })
}
