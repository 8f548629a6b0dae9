package simulation

import (
	"bytes"
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/kv"
)

const (
	streamRate   = 200_000          // bytes per second on each stream of a slow link
	otherTraffic = streamRate / 20  // bytes per second that heartbeats and the ordinary clients may add to a link
	burstLasts   = 10 * time.Second // how long the writers start new requests
	slowTimeout  = 15 * time.Second // for each of their requests

	// slowElectionTicks is enough for a round trip of 2 s, and for the queues in both directions.
	slowElectionTicks = 50
)

// link is one direction of the connection between two hosts.
type link struct{ from, to uint64 }

// stream is a queue on a link. As in rafthttp, appends have their own.
type stream struct {
	link
	appends bool
}

// slowLinks limits the bandwidth of all links, and counts what they carry.
type slowLinks struct {
	busyUntil map[stream]time.Duration
	sent      map[link]int // bytes
}

// queueDelay returns how long m waits for the earlier messages of its stream, and then takes to be sent.
func (w *world) queueDelay(from, to *member, m *raftpb.Message) time.Duration {
	if w.slow == nil {
		return 0
	}
	s := stream{link{from.host, to.host}, m.GetType() == raftpb.MsgApp}
	size := proto.Size(m)
	w.slow.sent[s.link] += size
	w.slow.busyUntil[s] = max(w.slow.busyUntil[s], w.q.Now()) + time.Duration(size)*time.Second/streamRate
	return w.slow.busyUntil[s] - w.q.Now()
}

// slowDownLinks gives the links little bandwidth and a long delay, but loses nothing. The clients of one follower then
// write large values and read, while another follower starts late and has to catch up. Every request must succeed, and
// no link may carry more than twice what was written.
func (w *world) slowDownLinks() {
	if w.prof.linkDelay == 0 || w.prof.slowVoter > 0 || w.steadyLeader() == nil {
		return
	}
	w.restartForSlowLinks()
	l := w.steadyLeader()
	if l == nil {
		return
	}
	w.mark("slow links", l)
	followers := w.followers(l)
	w.crash(followers[1].process, false)
	w.q.After(burstLasts/2, func() { w.restart(followers[1]) })
	w.net.Min = w.prof.linkDelay
	w.net.Max = w.prof.linkDelay
	w.slow = &slowLinks{busyUntil: map[stream]time.Duration{}, sent: map[link]int{}}

	start := w.q.Now()
	written := w.writeBurst(followers[0].process)
	most := 0
	for _, sent := range w.slow.sent {
		most = max(most, sent)
	}
	if limit := 2*written + int((w.q.Now()-start).Seconds()*otherTraffic); most > limit {
		w.failf("a slow link has carried %d bytes for %d bytes of values, want at most %d", most, written, limit)
	}
	w.slow = nil
	w.net.Heal()
}

// restartForSlowLinks restarts all members with the settings that an operator would choose for slow links.
func (w *world) restartForSlowLinks() {
	term := w.leader().process.status().Term
	up := w.up()
	w.tunedForSlowLinks = true
	w.crashAll()
	for _, m := range up {
		w.restart(m)
	}
	if !w.commitsInNewTerm(term, time.Minute) {
		w.failf("nothing is committed a minute after all members were restarted")
	}
	w.runUntil(w.q.Now() + time.Second)
}

// writeBurst runs clients at p that alternate between a large write and a read. It returns the number of bytes written.
func (w *world) writeBurst(p *process) (written int) {
	h := w.history
	end := w.q.Now() + burstLasts
	writers := 1 + w.faults.IntN(8)
	size := int(w.faults.Float(0.1, 2) * streamRate / float64(writers)) // together, they need up to 2 s for each hop
	mustSucceed := func(what string, then func()) func(error) {
		return func(err error) {
			if err != nil {
				w.failf("a %s fails on slow links with a delay of %v: %v", what, w.prof.linkDelay, err)
			}
			then()
		}
	}

	running := writers
	var write func(key string)
	write = func(key string) {
		if w.q.Now() > end {
			running--
			return
		}
		written += size
		put := &kv.Command{Op: kv.OpPut, Key: key, Value: append(bytes.Repeat([]byte("z"), size), h.value()...)}
		read := func() { h.linearize(p, slowTimeout, mustSucceed("read", func() { write(key) })) }
		h.propose(p, h.write(-1, "large put", key, put), slowTimeout, mustSucceed("write", read))
	}
	for i := range writers {
		write(fmt.Sprint("large/", i))
	}
	for running > 0 && w.q.Step() {
	}
	return written
}
