// Package consistency detects replicas whose state differs from the others because of a bug or a memory error.
//
// Replicas that have applied the same log must have the same state. They compare it through the log: while the state
// changes, the leader proposes a checkpoint every few ticks. This is a log entry at which every replica computes the
// checksum of its state. Each checkpoint also contains the leader's checksum at the previous one:
//
//	… checkpoint 1 … checkpoint 2 (leader's checksum at 1: c1) … checkpoint 3 (leader's checksum at 2: c2) …
//
// A replica with a different checksum cannot know which of the two is wrong. It proposes its own checksum (a checksum
// report), and then all others do the same. Each replica follows this rule:
//
//	Serve requests while no report differs from the local checksum, or while a majority of the voters agrees with it.
//
// A replica whose checksum is contradicted is suspect: reads and responses wait until a majority agrees with it,
// which takes one round through the log. Without a majority (two voters, or two of three that are up) the replicas
// that differ keep waiting, because a guess would return wrong data half of the time. A replica that differs from the
// majority has diverged. It serves no requests until a restart or a snapshot from the leader gives it a new state. It
// still votes and stores the log, which is not affected.
//
// All input comes from the log, so every replica reaches the same conclusion. See docs/decisions/raft.md for the
// rationale.
package consistency

import (
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
)

// Status is the result of comparing a replica's state with the others.
type Status int32

const (
	Consistent Status = iota // no report differs, or a majority of the voters has the same checksum
	Suspect                  // a report differs, and there is no majority yet
	Diverged                 // the majority has another checksum, or the replica has found damage in its own memory
)

func (s Status) String() string { return [...]string{"consistent", "suspect", "diverged"}[s] }

// Checkpoint is a log entry with the checksum of this replica's state after it.
type Checkpoint struct {
	Index, Checksum uint64
	Comparable      bool // false for the first checkpoint after a start
}

// Checker determines the Status of this replica. Only the goroutine that applies the log may use it. The zero value is
// for a state that was just loaded from a snapshot.
type Checker struct {
	status   Status
	newest   Checkpoint
	compared Checkpoint        // the previous one, which is being compared; its Index is 0 if there is none
	reports  map[uint64]uint64 // checksums at compared, by member
	good     uint64            // index of the latest checkpoint at which this replica's data was confirmed
	needed   uint64            // see Needed
	minority map[uint64]bool   // members known to differ from the majority
}

// Needed returns the lowest log index at which a checkpoint covers all changes so far.
func (c *Checker) Needed() uint64 { return c.needed }

// Confirmed reports whether a checkpoint at index or later was compared, and no objection to this replica's checksum
// remained at the checkpoint after that.
func (c *Checker) Confirmed(index uint64) bool { return index <= c.good }

// Changed records that an entry has changed the state.
func (c *Checker) Changed() { c.needed = c.newest.Index + 1 }

// Diverge records that this replica has found damage in its own state.
func (c *Checker) Diverge() { c.status = Diverged }

// Comparison is the result of comparing a checksum report with this replica's checksum.
type Comparison struct {
	Status   Status
	About    Checkpoint        // the checkpoint that was compared, with this replica's checksum
	Reports  map[uint64]uint64 // all checksums so far, by member
	Majority uint64            // checksum of the majority, or 0 if there is none
	Minority []uint64          // members that differ from the majority, each reported only once
}

// Checkpoint applies a checkpoint entry. leader is the proposer's checksum at the previous checkpoint, and now is
// this replica's state at the new one. t must be the member table at this entry.
func (c *Checker) Checkpoint(leader kv.Checksum, now Checkpoint, t *membership.Table) Comparison {
	if c.status == Consistent && c.compared.Index > 0 {
		c.good = c.compared.Index
	}

	before := c.newest
	c.newest = now
	c.compared = Checkpoint{}
	c.reports = nil

	if before.Comparable && leader.Index == before.Index {
		c.compared = before
		c.reports = map[uint64]uint64{}
	}
	return c.compare(leader, t)
}

// AddReport applies a checksum report that was proposed separately, not in a checkpoint.
func (c *Checker) AddReport(report kv.Checksum, t *membership.Table) Comparison {
	c.needed = max(c.needed, c.newest.Index) // the leader continues to propose checkpoints until there is a result
	return c.compare(report, t)
}

// compare adds a checksum report and applies the rule. It does not run again when the set of voters changes; the next
// checkpoint does that.
func (c *Checker) compare(report kv.Checksum, t *membership.Table) Comparison {
	if c.compared.Index == 0 || report.Index != c.compared.Index || t == nil || t.Index(report.Member) < 0 {
		return Comparison{Status: c.status}
	}
	c.reports[report.Member] = report.Sum
	if c.status == Diverged {
		return Comparison{Status: Diverged}
	}
	v := Comparison{About: c.compared, Reports: c.reports}
	majority, found := majority(t.Voters(), c.reports)
	switch {
	case found && majority != c.compared.Checksum:
		c.status = Diverged
		v.Majority = majority
	case found:
		c.status = Consistent
		v.Majority = majority
		v.Minority = c.updateMinority()
	case c.contradicted():
		c.status = Suspect
	}
	v.Status = c.status
	return v
}

// majority returns the checksum that more than half of the voters have, if there is one.
func majority(voters []uint64, reports map[uint64]uint64) (checksum uint64, found bool) {
	count := map[uint64]int{}
	for _, id := range voters {
		if sum, ok := reports[id]; ok {
			count[sum]++
			if count[sum] > len(voters)/2 {
				return sum, true
			}
		}
	}
	return 0, false
}

// contradicted reports whether a checksum report differs from this replica's checksum.
func (c *Checker) contradicted() bool {
	for _, sum := range c.reports {
		if sum != c.compared.Checksum {
			return true
		}
	}
	return false
}

// updateMinority returns the members that differ from this replica and were not returned before.
func (c *Checker) updateMinority() (ids []uint64) {
	for id, sum := range c.reports {
		if sum == c.compared.Checksum {
			delete(c.minority, id)
		} else if !c.minority[id] {
			if c.minority == nil {
				c.minority = map[uint64]bool{}
			}
			c.minority[id] = true
			ids = append(ids, id)
		}
	}
	return ids
}

// Summary tells the raft loop which entries this member should propose; see Pace.
type Summary struct {
	Status           Status
	Newest, Compared Checkpoint
	Wanted           bool // the leader should propose a checkpoint
	Reported         bool // this member's checksum at Compared is already in the log
}

// Summary returns the current state of the comparison. self is this member's ID.
func (c *Checker) Summary(self uint64) Summary {
	sum, reported := c.reports[self]
	return Summary{
		Status:   c.status,
		Newest:   c.newest,
		Compared: c.compared,
		Wanted:   !c.Confirmed(c.needed) || c.status == Suspect,
		Reported: reported && sum == c.compared.Checksum,
	}
}
