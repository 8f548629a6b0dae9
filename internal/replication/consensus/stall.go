package consensus

import (
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"
	"go.etcd.io/raft/v3"
	progress "go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"

	"pontoon/internal/replication/messages"
)

// A network can deliver heartbeats and still lose log entries: heartbeats have only a few bytes, entries fill whole
// packets, which may exceed the MTU, and rafthttp sends the two on separate connections. Raft judges followers by their
// heartbeats, and would keep a leader that cannot commit anything. The stall detector judges them by the entries that
// they acknowledge.

const (
	stallTimeouts = 3                // election timeouts without progress after which a follower has stalled
	minAppendRate = 256 << 10        // bytes per second; a slower network may be mistaken for a stall
	snapshotTries = 2                // failed snapshots after which a follower has stalled
	keepReport    = 10 * time.Minute // how long a former leader reports why it is no longer the leader
)

// Stall describes followers that answer this member's heartbeats, but do not receive its log entries.
type Stall struct {
	Members []uint64
	Blocked bool // nothing can be committed without them
	Former  bool // this member is no longer the leader
}

// Problem returns the error to report, or nil if there is no stall.
func (s *Stall) Problem() error {
	if s == nil {
		return nil
	}
	return s
}

// BlocksWrites reports whether nothing can be committed.
func (s *Stall) BlocksWrites() bool { return s != nil && s.Blocked }

// Len returns the number of stalled members.
func (s *Stall) Len() int {
	if s == nil {
		return 0
	}
	return len(s.Members)
}

// Error describes the problem, and what to do.
func (s *Stall) Error() string {
	who := nameMembers(s.Members)
	text := "heartbeats reach " + who + ", but log entries do not"
	switch {
	case s.Former:
		text = "while this member was the leader, heartbeats reached " + who + ", but log entries did not"
	case s.Blocked:
		text = "writes are blocked: " + text
	}
	return text + ": check their logs, the MTU, firewalls and proxies between them"
}

// nameMembers returns "member 2" or "members 2, 3 and 4".
func nameMembers(ids []uint64) string {
	var names []string
	for _, id := range ids {
		names = append(names, fmt.Sprint(id))
	}
	return english.PluralWord(len(ids), "member", "members") + " " + english.WordSeries(names, "and")
}

// stallDetector runs on every member, and is active on the leader.
type stallDetector struct {
	*core
	tracker   *tracker
	followers map[uint64]*follower

	until uint64 // tick at which a former leader removes its report from RaftStatus.Stall
}

// follower is what a leader knows about the progress of a follower.
type follower struct {
	match    uint64 // last entry that it had acknowledged
	since    uint64 // tick from which it could have acknowledged more
	answered uint64 // tick of its last response to a heartbeat
	failed   int    // snapshots that it did not receive
	stalled  bool   // remains true until it acknowledges an entry

	reconnect uint64 // tick at which its connections are replaced
	pause     uint64 // ticks until they are replaced again; doubles each time
}

// answered records a response to a heartbeat.
func (d *stallDetector) answered(id uint64) {
	if f := d.followers[id]; f != nil {
		f.answered = d.ticks
	}
}

// snapshotFailed records that a follower did not receive a snapshot. It returns the number of earlier failures since
// the follower last made progress.
func (d *stallDetector) snapshotFailed(id uint64) (earlier int) {
	if f := d.followers[id]; f != nil {
		earlier = f.failed
		f.failed++
	}
	return earlier
}

func (d *stallDetector) tick() {
	if d.isLeader() {
		d.tickLeader()
	} else {
		d.tickFollower()
	}
	if s := d.status.Stall; s != nil && s.Former && d.ticks >= d.until {
		d.status.Stall = nil
	}
}

// tickLeader reports stalled followers. considerTransfer reacts if nothing can be committed without them.
func (d *stallDetector) tickLeader() {
	before := d.status.Stall
	now := d.findStall()
	if now == nil {
		if before != nil && !before.Former {
			d.Logger.Info("all members receive log entries again")
			d.status.Stall = nil
		}
		return
	}
	if before == nil || before.Former || !slices.Equal(before.Members, now.Members) {
		d.Logger.Warn("members answer heartbeats but do not receive log entries; check their logs, the MTU, firewalls "+
			"and proxies between them", zap.Uint64s("members", now.Members), zap.Bool("writes_blocked", now.Blocked))
	}
	d.status.Stall = now
}

// tickFollower turns the report of a leader into that of a former leader, which expires after keepReport.
func (d *stallDetector) tickFollower() {
	clear(d.followers)
	if s := d.status.Stall; s != nil && !s.Former {
		d.until = d.ticks + d.ticksIn(keepReport)
		d.status.Stall = &Stall{Members: s.Members, Former: true}
	}
}

// findStall returns the followers that have stalled, or nil.
func (d *stallDetector) findStall() *Stall {
	s := &Stall{}
	d.node.WithProgress(func(id uint64, _ raft.ProgressType, pr progress.Progress) {
		if id != d.Config.ID && d.hasStalled(id, pr) {
			s.Members = append(s.Members, id)
		}
	})
	if len(s.Members) == 0 {
		return nil
	}
	voters := d.status.Members.Voters()
	useful := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool {
		return slices.Contains(s.Members, id) || !d.tracker.alive(id)
	})
	s.Blocked = len(useful) <= len(voters)/2
	return s
}

// hasStalled reports whether a follower answers heartbeats, but acknowledges nothing. This is not the case if it does
// not respond at all, or if it is waiting for its disk or for a snapshot. Once stalled, it remains so until
// it acknowledges an entry.
func (d *stallDetector) hasStalled(id uint64, pr progress.Progress) bool {
	f := d.followers[id]
	if f == nil {
		f = &follower{}
		d.followers[id] = f
	}
	first, _ := d.memLog.FirstIndex() // never returns an error
	needsSnapshot := pr.State == progress.StateSnapshot || pr.Next < first

	madeProgress := pr.Match > f.match || pr.Match >= d.lastIndex()
	if madeProgress {
		*f = follower{match: pr.Match, since: d.ticks, answered: f.answered}
		return false
	}
	if !f.stalled {
		d.checkDeadline(id, f, pr.Match, needsSnapshot)
	}
	if f.stalled && !needsSnapshot && d.ticks >= f.reconnect {
		d.Peers.Reconnect(id) // perhaps only the connection for entries is broken
		f.reconnect = d.ticks + f.pause
		f.pause = 2 * f.pause
	}
	return f.stalled
}

// checkDeadline marks a follower as stalled if it has had enough time to acknowledge an entry after match. The deadline
// is reset as long as there is another explanation for the delay.
func (d *stallDetector) checkDeadline(id uint64, f *follower, match uint64, needsSnapshot bool) {
	silent := d.ticks-f.answered > uint64(d.Config.ElectionTicks)
	diskHangs := d.latency.reports[id].syncTime >= hangTime
	awaitsSnapshot := needsSnapshot && f.failed < snapshotTries
	if silent || diskHangs || awaitsSnapshot {
		f.since = d.ticks
		return
	}

	waited := d.ticks - f.since
	if waited >= d.ackTimeout(match) {
		f.stalled = true
		f.reconnect = d.ticks + uint64(d.Config.ElectionTicks)
		f.pause = waited
	}
}

// ackTimeout returns the number of ticks that a follower has to acknowledge an entry after match. It depends on the
// size of the next message.
func (d *stallDetector) ackTimeout(match uint64) uint64 {
	// An error means that the follower needs a snapshot. There are no entries then.
	next, _ := d.memLog.Entries(match+1, d.lastIndex()+1, uint64(d.Config.MaxAppendBytes))
	transfer := time.Duration(messages.EntryBytes(next...)) * time.Second / minAppendRate
	return d.ticksIn(stallTimeouts*d.Config.ElectionTimeout + transfer)
}
