package etcdswap

import (
	"cmp"
	"slices"
)

// This file contains the election in which the swapped members choose the log to continue with. It has two rules:
//
//  1. A voter that sees a majority of the voters votes for the most recent of their logs. It votes only once.
//  2. The member with the most votes wins, and the highest ID breaks a tie. A member acts as the winner once the
//     remaining votes cannot change the result.
//
// Every vote is for a log that contains all entries that etcd has committed, or ever will commit: each such entry is on
// a majority of the voters, so it is on one of those that the voter has seen, and their logs no longer change. This is
// the argument of Raft's election restriction (section 5.4.1 of the paper). Because votes never change, at most one
// member wins. Once all voters have voted, exactly one does.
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
	return slices.MaxFunc(counted, compareLogs).Member
}

// Wins reports whether b's member has won the election, given the ballots that it has received.
func (b Ballot) Wins(received []Ballot) bool {
	counted := b.Counted(received)
	if !b.canDecide(counted) {
		return false
	}

	votes := map[uint64]int{}
	remaining := len(b.Voters)
	for _, ballot := range counted {
		if ballot.Vote != 0 {
			votes[ballot.Vote]++
			remaining--
		}
	}
	couldBeat := func(rival uint64) bool {
		return rival != b.Member && cmp.Or(cmp.Compare(votes[rival]+remaining, votes[b.Member]), cmp.Compare(rival, b.Member)) > 0
	}
	return !slices.ContainsFunc(b.Voters, couldBeat)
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

// canDecide reports whether b's member is a voter and can see a majority.
func (b Ballot) canDecide(counted []Ballot) bool {
	return slices.Contains(b.Voters, b.Member) && len(counted) >= b.Majority()
}

// compareLogs orders logs from the oldest to the most recent. The member ID breaks ties, so that members that see the
// same ballots vote for the same member.
func compareLogs(a, b Ballot) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index), cmp.Compare(a.Member, b.Member))
}
