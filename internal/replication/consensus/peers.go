package consensus

import (
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	progress "go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/messages"
)

// noLeaderLogTicks is the interval at which the log repeats that there is no leader.
const noLeaderLogTicks = 600

// tracker knows which members are alive, and how much of the log they have.
type tracker struct {
	*core
	lastSeen map[uint64]uint64 // peer -> tick of its last message

	// Raft numbers the ReadIndex requests of a term consecutively. While any of them is unconfirmed, heartbeats carry
	// the highest number as their context, and followers return it. readSent is the highest number that this leader has
	// sent in this term, and confirmedReads has the highest one that each peer has returned.
	//
	// No value in confirmedReads exceeds readSent, because acceptHeartbeatResp rejects such a response. So a value that
	// exceeds an earlier value of readSent proves that the peer was alive after that moment. lastSeen cannot prove
	// this, because a message may have been delayed. Both fields start over in each term, as raft's numbers do.
	readSent       uint64
	confirmedReads map[uint64]uint64

	// recentEnds contains the last log index at each recent tick, oldest first, for up to one election timeout. A
	// follower that has reached the first of them has caught up.
	recentEnds []uint64

	appended map[uint64]sent // peer -> the last append with entries; see repeatsAppend

	missing []uint64 // voters that were last reported as unreachable
}

func newTracker(c *core) *tracker {
	return &tracker{
		core:           c,
		lastSeen:       map[uint64]uint64{},
		confirmedReads: map[uint64]uint64{},
		appended:       map[uint64]sent{},
	}
}

// seen records a message from a member. Other senders are ignored, so that they cannot make lastSeen grow. Hellos (see
// handshake.Hello) never reach this method, so a leader does not count a member as alive until both have completed the
// handshake.
func (t *tracker) seen(id uint64) {
	if _, known := t.lastSeen[id]; known || t.status.Members.Index(id) >= 0 {
		t.lastSeen[id] = t.ticks
	}
}

// forget is called when a member has been removed.
func (t *tracker) forget(id uint64) {
	delete(t.lastSeen, id)
	delete(t.confirmedReads, id)
	delete(t.latency.reports, id)
	delete(t.appended, id)
}

// maxProbeBytes is the size to which shortenProbe cuts a probe. It leaves room for the first entry of a term, and for a
// few small writes. So a follower can still compare a probe's entries with those that it has committed, which is how it
// detects a leader that has lost data, and a new leader can commit with its first append.
const maxProbeBytes = 4 << 10

// shortenProbe cuts the entries of m to maxProbeBytes if m is a probe: an append to a follower whose log raft does not
// know yet. Raft repeats a probe after each heartbeat response, so on a slow link, copies of up to 4 MiB would queue
// up. Once the follower has accepted a probe, raft sends the remaining entries, and repeats them only after a loss.
func (t *tracker) shortenProbe(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgApp {
		return
	}
	var size int64
	for i, e := range m.GetEntries() {
		size += messages.EntryBytes(e)
		if size > maxProbeBytes {
			if t.isProbing(m.GetTo()) {
				m.Entries = m.Entries[:i]
			}
			return
		}
	}
}

func (t *tracker) isProbing(id uint64) bool { return t.progressOf(id).State == progress.StateProbe }

// repeatsAppend reports whether m is a probe with entries that the follower has had no time to acknowledge. Every batch
// of reads causes a heartbeat, so a follower with a hung disk would otherwise get a probe for each of them.
func (t *tracker) repeatsAppend(m *raftpb.Message) bool {
	if m.GetType() != raftpb.MsgApp || len(m.GetEntries()) == 0 {
		return false
	}
	last := t.appended[m.GetTo()]
	now := sentAt(m, t.ticks)
	sameEntries := last.term == now.term && last.index == now.index
	stillSyncing := now.tick-last.tick <= t.ticksIn(t.latency.reports[m.GetTo()].syncTime)
	if sameEntries && stillSyncing && t.isProbing(m.GetTo()) {
		return true
	}
	t.appended[m.GetTo()] = now
	return false
}

// alive reports whether a member has sent messages recently and is connected. Connections show immediately that a
// process has ended, but not that it hangs, so the result may be true for up to an election timeout after a failure.
// Decisions that must not be wrong, such as whether a membership change leaves a quorum, require a new response
// instead.
func (t *tracker) alive(id uint64) bool {
	if id == t.Config.ID {
		return true
	}
	seenAt, seen := t.lastSeen[id]
	seenRecently := seen && t.ticks-seenAt <= t.electionTimeoutTicks()
	if t.leaderIsSettled() && !seenRecently { // only a leader can expect messages from everyone
		return false
	}
	return t.Peers.Connected(id)
}

// caughtUp reports whether a follower has all entries that were in this leader's log one election timeout ago. Then a
// round of replication takes no longer than that (the thesis, 4.2.1). The number of missing entries would
// not show it: under load, and over long distances, there are always some.
func (t *tracker) caughtUp(id uint64) bool {
	pr := t.progressOf(id)
	return pr.State == progress.StateReplicate && pr.Match >= t.caughtUpIndex() && t.alive(id)
}

// progressOf returns what raft knows about the log of a member, or the zero value if the member is unknown.
func (t *tracker) progressOf(member uint64) (found progress.Progress) {
	t.node.WithProgress(func(id uint64, _ raft.ProgressType, pr progress.Progress) {
		if id == member {
			found = pr
		}
	})
	return found
}

// caughtUpIndex returns the entry that a follower must have to count as caught up.
func (t *tracker) caughtUpIndex() uint64 {
	if len(t.recentEnds) == 0 { // before the first tick
		return t.lastIndex()
	}
	return t.recentEnds[0]
}

// watchVoters counts the voters that are alive. A leader also logs which are missing when that changes, and how many
// more may fail.
func (t *tracker) watchVoters() {
	t.recentEnds = append(t.recentEnds, t.lastIndex())
	if uint64(len(t.recentEnds)) > t.electionTimeoutTicks() {
		t.recentEnds = t.recentEnds[1:]
	}

	voters := t.status.Members.Voters()
	missing := slices.DeleteFunc(slices.Clone(voters), t.alive)
	t.status.AliveVoters = len(voters) - len(missing)
	if !t.leaderIsSettled() || slices.Equal(missing, t.missing) {
		return
	}

	t.missing = missing
	spare := t.status.AliveVoters - t.quorum()
	switch {
	case len(missing) == 0:
		t.Logger.Info("all voters are connected")
	case spare == 0:
		t.Logger.Warn("voters unreachable: one more failure will stop all writes", zap.Uint64s("missing", missing))
	case spare > 0:
		t.Logger.Warn("voters unreachable", zap.Uint64s("missing", missing), zap.Int("more_that_may_fail", spare))
	}
}

// logNoLeader logs at long intervals that there is no leader, and which members are missing.
func (t *tracker) logNoLeader() {
	silent := t.ticks - t.leadership.sinceTick
	due := silent%noLeaderLogTicks == 2*t.electionTimeoutTicks() // an ordinary election is over by then
	if t.leadership.Lead != raft.None || !due {
		return
	}
	var missing []string
	for _, m := range t.status.Members.Members {
		if m.ID != t.Config.ID && !t.Peers.Connected(m.ID) {
			address := membership.Address(m.PeerURLs[0]) // the scheme in the table may differ from the one in use
			missing = append(missing, fmt.Sprintf("%d at %s", m.ID, address))
		}
	}
	t.Logger.Warn("no leader: writes and linearizable reads are rejected until a majority of the voters is connected",
		zap.Duration("for", time.Duration(silent)*t.Config.TickInterval), zap.Strings("not_connected", missing))
}

// PeerStatus is what this member knows about another one.
type PeerStatus struct {
	Match       uint64 // last entry that it has acknowledged; 0 on followers
	Alive       bool
	LastContact time.Duration // time since its last message, or negative if it has sent none since the start
}

// Peer returns what this member knows about another one.
func (r *Rules) Peer(id uint64) PeerStatus {
	t := r.tracker
	p := PeerStatus{Match: t.progressOf(id).Match, Alive: t.alive(id), LastContact: -1}
	if at, ok := t.lastSeen[id]; ok {
		p.LastContact = time.Duration(t.ticks-at) * t.Config.TickInterval
	}
	return p
}
