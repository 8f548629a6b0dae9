package etcdswap

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/effort"
)

func TestMain(m *testing.M) { effort.Main(m) }

// The search in this file visits every state of a small etcd cluster whose members are swapped at any moment, while the
// others keep electing leaders, committing entries and changing the voters. The swapped members run the real election.
// The operator may also unlock any member that has not won, let it run etcd again, and swap it again later.

const maxMembers = 5

// A set has one bit for each member. Members are numbered from 0, and their IDs are one higher.
type set uint8

func (s set) has(i int) bool { return s&(1<<i) != 0 }

func (s set) isMajorityOf(voters set) bool {
	return 2*bits.OnesCount8(uint8(s&voters)) > bits.OnesCount8(uint8(voters))
}

func (s set) ids() (ids []uint64) {
	for i := range maxMembers {
		if s.has(i) {
			ids = append(ids, uint64(i+1))
		}
	}
	return ids
}

// An etcdLog has two bytes for each entry: its term, and the voters after it.
type etcdLog string

func (l etcdLog) index() int  { return len(l) / 2 }
func (l etcdLog) term() byte  { return l[len(l)-2] }
func (l etcdLog) voters() set { return set(l[len(l)-1]) }

func (l etcdLog) add(term byte, voters set) etcdLog { return l + etcdLog([]byte{term, byte(voters)}) }
func (l etcdLog) contains(start etcdLog) bool       { return strings.HasPrefix(string(l), string(start)) }

func (l etcdLog) isBehind(other etcdLog) bool {
	return l.term() < other.term() || (l.term() == other.term() && l.index() < other.index())
}

// world is one state of the cluster.
type world struct {
	logs      [maxMembers]etcdLog
	committed etcdLog // clients may have been told that these entries are committed
	term      byte
	leader    int

	swapped set
	votes   [maxMembers]uint64
	winners set
	unlocks int

	supporters [maxMembers]set // for each winner, the members that could elect the first leader of its cluster
}

// withLog returns w after etcd has changed the log of member i. If this changes the member's instance ID, the winners
// no longer accept it as a supporter.
func (w world) withLog(i int, log etcdLog) world {
	before := w.ballot(i).InstanceID(1)
	w.logs[i] = log
	if w.ballot(i).InstanceID(1) != before {
		for winner := range w.supporters {
			w.supporters[winner] &^= 1 << i
		}
	}
	return w
}

// scenario bounds a search.
type scenario struct {
	members    int
	voters     set   // at the start; the other members are learners
	changes    []set // the voters after each membership change that etcd may make
	maxTerm    byte
	maxEntries int
	maxUnlocks int
}

// hasPendingChange reports whether a log has a membership change that is not committed.
func (w world) hasPendingChange(l etcdLog) bool {
	for end := 4; end <= len(l); end += 2 {
		if l[:end].voters() != l[:end-2].voters() && !w.committed.contains(l[:end]) {
			return true
		}
	}
	return false
}

// etcdSteps calls next with the result of each step that etcd can take.
func (s scenario) etcdSteps(w world, next func(world)) {
	for candidate := range s.members {
		if w.term < s.maxTerm && s.canBeElected(w, candidate) {
			elected := w
			elected.term++
			elected.leader = candidate
			next(elected)
		}
	}

	log := w.logs[w.leader]
	holders := set(0)
	for i := range s.members {
		if w.logs[i].contains(log) {
			holders |= 1 << i // its acknowledgment may arrive after it was swapped
		} else if !w.swapped.has(i) && log.term() == w.term {
			next(w.withLog(i, log)) // the message may arrive after the leader was swapped
		}
	}
	if w.swapped.has(w.leader) {
		return
	}

	if log.term() == w.term && holders.isMajorityOf(w.committed.voters()) {
		committed := w
		committed.committed = log
		next(committed)
	}
	for _, voters := range append([]set{log.voters()}, s.changes...) {
		changed := bits.OnesCount8(uint8(voters ^ log.voters()))
		mayChange := changed == 1 && w.committed == log && log.term() == w.term
		if log.index() < s.maxEntries && (changed == 0 || mayChange) {
			next(w.withLog(w.leader, log.add(w.term, voters)))
		}
	}
}

// operatorSteps calls next with the result of swapping or unlocking each member.
func (s scenario) operatorSteps(w world, next func(world)) {
	for i := range s.members {
		if !w.hasPendingChange(w.logs[i]) { // see Source.CheckMembers
			swapped := w
			swapped.swapped |= 1 << i
			next(swapped)
		}
		if w.swapped.has(i) && !w.winners.has(i) && w.unlocks < s.maxUnlocks {
			unlocked := w
			unlocked.swapped &^= 1 << i
			unlocked.votes[i] = 0
			unlocked.unlocks++
			next(unlocked)
		}
	}
}

func (s scenario) canBeElected(w world, candidate int) bool {
	supporters := set(0)
	for i := range s.members {
		if !w.swapped.has(i) && !w.logs[candidate].isBehind(w.logs[i]) {
			supporters |= 1 << i
		}
	}
	voters := w.committed.voters()
	return supporters.has(candidate) && voters.has(candidate) && supporters.isMajorityOf(voters) &&
		w.logs[candidate].contains(w.committed)
}

func (w world) ballot(i int) Ballot {
	log := w.logs[i]
	return Ballot{
		Cluster: 1,
		Member:  uint64(i + 1),
		Term:    uint64(log.term()),
		Index:   uint64(log.index()),
		Voters:  log.voters().ids(),
		Vote:    w.votes[i],
	}
}

// A view is what a member knows in one round: its own log and vote, and those of the members that have responded.
type view struct {
	member int
	logs   [maxMembers]etcdLog
	votes  [maxMembers]uint64
}

func (v view) with(i int, log etcdLog, vote uint64) view {
	v.logs[i], v.votes[i] = log, vote
	return v
}

// views returns everything that member i can receive in one round. Each other swapped member may not respond, or may
// have responded before it voted.
func (s scenario) views(w world, i int) []view {
	views := []view{view{member: i}.with(i, w.logs[i], w.votes[i])}
	for other := range s.members {
		if other == i || !w.swapped.has(other) {
			continue
		}
		for _, v := range views {
			views = append(views, v.with(other, w.logs[other], w.votes[other]))
			if w.votes[other] != 0 {
				views = append(views, v.with(other, w.logs[other], 0))
			}
		}
	}
	return views
}

// outcome is a member's state after a round. A crash changes nothing, because the vote is durable.
type outcome struct {
	member     int
	vote       uint64
	supporters set // empty unless the member wins
}

// decide returns the outcome of a round.
func (v view) decide() outcome {
	known := world{logs: v.logs, votes: v.votes}
	var received []Ballot
	for i, log := range v.logs {
		if i != v.member && log != "" {
			received = append(received, known.ballot(i))
		}
	}
	own := known.ballot(v.member)
	own.Vote = own.Choose(received)
	o := outcome{member: v.member, vote: own.Vote}
	if own.Wins(received) {
		for _, supporter := range own.Supporters(received) {
			o.supporters |= 1 << (supporter.Member - 1)
		}
	}
	return o
}

// outcomes returns the possible results of the next round of any swapped member. Many worlds have the same views, so
// decisions caches their outcomes.
func (s scenario) outcomes(w world, decisions map[view]outcome) (all []outcome) {
	for i := range s.members {
		if !w.swapped.has(i) {
			continue
		}
		for _, v := range s.views(w, i) {
			o, ok := decisions[v]
			if !ok {
				o = v.decide()
				decisions[v] = o
			}
			if !slices.Contains(all, o) {
				all = append(all, o)
			}
		}
	}
	return all
}

// election returns the part of w that the election can see.
func (w world) election() world {
	visible := world{swapped: w.swapped, votes: w.votes}
	for i, log := range w.logs {
		if w.swapped.has(i) {
			visible.logs[i] = log
		}
	}
	return visible
}

// check returns an error if w violates the guarantee. stuck is set if no swapped member can take another step.
func (s scenario) check(w world, stuck bool) error {
	// After an unlock, a second member can win. A member joins only one cluster, so only one cluster gets a majority.
	isFirstAttempt := w.unlocks == 0
	if isFirstAttempt && bits.OnesCount8(uint8(w.winners)) > 1 {
		return fmt.Errorf("members %v have all won", w.winners.ids())
	}
	current := set(0) // the members that know the committed voters
	for i := range s.members {
		canServe := w.supporters[i].isMajorityOf(w.logs[i].voters())
		if isFirstAttempt && w.winners.has(i) && !canServe {
			return fmt.Errorf("the cluster of winner %d cannot elect a leader", i+1)
		}
		if canServe && !w.logs[i].contains(w.committed) {
			return fmt.Errorf("the winner %d lacks a committed entry", i+1)
		}
		if w.swapped.has(i) && w.logs[i].voters() == w.committed.voters() {
			current |= 1 << i
		}
	}

	voters := w.committed.voters()
	if stuck && w.winners == 0 && current&voters == voters {
		return fmt.Errorf("all voters were swapped, but none has won")
	}
	// The usual case: the operator swaps one member after another, and the others still run etcd.
	isBareMajority := bits.OnesCount8(uint8(current&voters)) == len(voters.ids())/2+1
	if stuck && w.winners == 0 && isBareMajority && isFirstAttempt {
		return fmt.Errorf("a majority was swapped, but none has won")
	}
	return nil
}

// search checks all reachable states, and returns their number and that of the states with a winner.
func (s scenario) search(t *testing.T) (states, decided int) {
	first := etcdLog("").add(1, s.voters)
	start := world{committed: first, term: 1}
	for i := range s.members {
		start.logs[i] = first
	}

	seen := map[world]bool{start: true}
	queue := []world{start}
	next := func(w world) {
		if !seen[w] {
			seen[w] = true
			queue = append(queue, w)
		}
	}
	known := map[world][]outcome{}
	decisions := map[view]outcome{}
	for len(queue) > 0 {
		w := queue[len(queue)-1]
		queue = queue[:len(queue)-1]

		s.etcdSteps(w, next)
		s.operatorSteps(w, next)

		election := w.election()
		outcomes, ok := known[election]
		if !ok {
			outcomes = s.outcomes(w, decisions)
			known[election] = outcomes
		}
		stuck := true
		for _, o := range outcomes {
			after := w
			after.votes[o.member] = o.vote
			if o.supporters != 0 && !w.winners.has(o.member) {
				after.winners |= 1 << o.member
				after.supporters[o.member] = o.supporters
			}
			if after != w {
				stuck = false
				next(after)
			}
		}

		if err := s.check(w, stuck); err != nil {
			t.Fatalf("the search reached an invalid state: %v: %+v", err, describe(w))
		}
		if w.winners != 0 {
			decided++
		}
	}
	return len(seen), decided
}

func describe(w world) string {
	return fmt.Sprintf("logs (term, voters) %x, committed %x, swapped %v, votes %v", w.logs, w.committed, w.swapped.ids(), w.votes)
}

func runScenarios(t *testing.T, scenarios map[string]scenario) {
	for name, s := range scenarios {
		t.Run(name, func(t *testing.T) {
			states, decided := s.search(t)
			t.Logf("%d states, %d of them with a winner", states, decided)
			if decided == 0 {
				t.Error("no member ever wins")
			}
		})
	}
}

func TestElection(t *testing.T) {
	effort.Sequential(t)
	runScenarios(t, map[string]scenario{
		"one voter and a learner": {members: 2, voters: 0b01, changes: []set{0b11}, maxTerm: 2, maxEntries: 4},
		"three voters":            {members: 3, voters: 0b111, maxTerm: 3, maxEntries: 3},
		"growing and shrinking":   {members: 3, voters: 0b001, changes: []set{0b011, 0b111, 0b110}, maxTerm: 1, maxEntries: 4},
		"further attempts":        {members: 3, voters: 0b111, maxTerm: 2, maxEntries: 3, maxUnlocks: 2},
		"four voters":             {members: 4, voters: 0b1111, maxTerm: 1, maxEntries: 2},
	})
}

func TestBallotsThatDoNotCount(t *testing.T) {
	own := Ballot{Cluster: 1, Member: 1, Voters: []uint64{1, 2, 3, 4, 5}}
	second := Ballot{Cluster: 1, Member: 2, Voters: own.Voters}
	for name, third := range map[string]Ballot{
		"another cluster": {Cluster: 2, Member: 3, Voters: own.Voters},
		"a copy":          second,
		"its own":         own,
	} {
		if vote := own.Choose([]Ballot{second, third}); vote != 0 {
			t.Errorf("%s: voted for %d", name, vote)
		}
	}
}
