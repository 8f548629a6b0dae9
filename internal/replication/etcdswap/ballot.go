package etcdswap

import (
	"cmp"
	"slices"
)

// This file contains the election in which the swapped members choose the log to continue with. A swapped voter
// supports every log that is at least as recent as its own. The election has two rules:
//
//  1. A voter that sees a majority of the voters votes for the most recent of their logs. It votes only once.
//  2. Of the members whose logs a majority supports, the one with the most votes wins, and the highest ID breaks a tie.
//     A member acts as the winner once the missing ballots and votes cannot change the result.
//
// Support protects the data. The winner's cluster can elect its first leader only with a majority of supporters whose
// logs have not changed since (see InstanceID). Every entry that etcd has committed is in one of those logs, and so in
// the winner's. This is the argument of Raft's election restriction (section 5.4.1 of the paper). It does not depend on
// the votes, so it also holds if an operator has unlocked some members and left old votes on the others.
//
// Votes only ensure that the members do not create competing clusters. As long as no member is unlocked, at most one
// member wins. Once all voters have voted, there is a winner.
//
// Members count each other's ballots only if they agree on the set of voters. If etcd has changed that set, the change
// is in the logs of a majority of the former voters, so the members that lack it cannot form a majority.

// Ballot is what a swapped member tells the others. A member must publish it only after Dir.LockOut, and must set Vote
// only after Dir.RecordVote. It is encoded as JSON.
type Ballot struct {
	Cluster uint64   `json:"cluster,string"` // etcd's cluster ID
	Member  uint64   `json:"member,string"`
	Term    uint64   `json:"term,string"`  // of the last entry in the member's etcd log
	Index   uint64   `json:"index,string"` // of that entry
	Voters  []uint64 `json:"voters"`       // the IDs of etcd's voters after that entry, in ascending order
	Vote    uint64   `json:"vote,string"`  // the member whose log it has chosen, or zero if it has not voted yet
}

// Choose returns the member that b's member votes for, given the ballots that it has received. It returns b.Vote if
// that is set, and zero if the member cannot vote yet.
func (b Ballot) Choose(received []Ballot) uint64 {
	counted := b.Counted(received)
	if b.Vote != 0 || !b.canDecide(counted) {
		return b.Vote
	}
	// The member ID breaks ties, so that members that see the same ballots vote for the same member.
	best := slices.MaxFunc(counted, func(x, y Ballot) int {
		return cmp.Or(compareLogs(x, y), cmp.Compare(x.Member, y.Member))
	})
	return best.Member
}

// Wins reports whether b's member has won the election, given the ballots that it has received.
func (b Ballot) Wins(received []Ballot) bool {
	if !b.canDecide(b.Supporters(received)) {
		return false
	}

	counted := b.Counted(received)
	votes := map[uint64]int{}
	remaining := len(b.Voters)
	for _, ballot := range counted {
		if ballot.Vote != 0 {
			votes[ballot.Vote]++
			remaining--
		}
	}
	couldBeat := func(rival uint64) bool {
		if rival == b.Member || lacksSupport(rival, counted) {
			return false
		}
		return cmp.Or(cmp.Compare(votes[rival]+remaining, votes[b.Member]), cmp.Compare(rival, b.Member)) > 0
	}
	return !slices.ContainsFunc(b.Voters, couldBeat)
}

// Supporters returns the counted ballots whose logs are not more recent than b's, including b itself. If b's member
// wins, only these members may help to elect the first leader of its cluster.
func (b Ballot) Supporters(received []Ballot) []Ballot {
	return slices.DeleteFunc(b.Counted(received), func(other Ballot) bool { return compareLogs(other, b) > 0 })
}

// lacksSupport reports whether the counted ballots prove that a member's log cannot have the support of a majority.
func lacksSupport(member uint64, counted []Ballot) bool {
	for _, b := range counted {
		if b.Member == member {
			missing := len(b.Voters) - len(counted)
			return len(b.Supporters(counted))+missing < b.Majority()
		}
	}
	return false
}

// InstanceID returns the instance ID under which b's member takes part in the swap, given the odd, random ID of its
// directory. The result is odd too, and changes if etcd writes to the log again. The winner of an earlier attempt then
// no longer accepts the member as a supporter.
func (b Ballot) InstanceID(ofDirectory uint64) uint64 {
	return ofDirectory ^ (b.Term << 44) ^ (b.Index << 1)
}

// Counted returns one ballot for each voter that takes part in the same election as b, including b itself.
func (b Ballot) Counted(received []Ballot) (counted []Ballot) {
	all := append([]Ballot{b}, received...)
	for _, voter := range b.Voters {
		i := slices.IndexFunc(all, func(other Ballot) bool {
			return other.Member == voter && other.Cluster == b.Cluster && slices.Equal(other.Voters, b.Voters)
		})
		if i >= 0 {
			counted = append(counted, all[i])
		}
	}
	return counted
}

// Majority returns how many voters must be swapped before they can vote.
func (b Ballot) Majority() int { return len(b.Voters)/2 + 1 }

// canDecide reports whether b's member is a voter and the ballots come from a majority.
func (b Ballot) canDecide(ballots []Ballot) bool {
	return slices.Contains(b.Voters, b.Member) && len(ballots) >= b.Majority()
}

// compareLogs orders logs from the oldest to the most recent.
func compareLogs(a, b Ballot) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}
