package messages

import "pontoon/internal/base/membership"

// Start identifies one start of a member. Members regularly exchange it, and report what they remember of each other. A
// member can thus detect that its disk, or the whole machine, was replaced with an older copy.
type Start struct {
	Member      uint64 `json:"member"`
	Incarnation uint64 `json:"incarnation"`
	// Last confirms the start of the sender that the receiver has reported in Remembered: the sender's disk knows of it.
	// If the receiver remembers a later start, it does not replace that one.
	Last uint64 `json:"last"`

	Promised   Promise `json:"promised,omitzero"`
	Recovering bool    `json:"recovering,omitempty"` // votes of the sender do not count
	Remembered Memory  `json:"remembered,omitzero"`  // about the receiver
}

// Promise is what a member has last promised to other members to keep: a vote, a log entry, or both. It is on the
// member's disk.
type Promise struct {
	Term uint64 `json:"term"`
	Vote uint64 `json:"vote,omitempty"` // the member it voted for in Term, if any
	// Index is the last entry that it acknowledged in Term, or appended as the leader. It is 0 if there is none.
	Index uint64 `json:"index,omitempty"`
	// EntryTerm is the term of that entry, or 0 if it is no longer known.
	EntryTerm uint64 `json:"entry_term,omitempty"`
}

// Memory is what a member remembers about another one.
type Memory struct {
	Incarnation uint64  `json:"incarnation"` // its latest start, if any
	Promised    Promise `json:"promised,omitzero"`
}

// Progress is the response to a Start: what a member knows about the log and the member that asks.
type Progress struct {
	Member  uint64            `json:"member"`
	Members *membership.Table `json:"membership"`
	Term    uint64            `json:"term"`
	// Changing reports whether the member's log may contain a change that Members does not include yet: the promotion
	// of a learner, or the removal of the member itself.
	Changing bool `json:"changing,omitempty"`
	// Match is the last entry that each member has acknowledged. Only a leader fills it in.
	Match map[uint64]uint64 `json:"match,omitempty"`
	// MatchTerm is the term of the entry at Match of the member that asks, or 0 if it is no longer known.
	MatchTerm uint64 `json:"match_term,omitempty"`
	Start     Start  `json:"start"` // of the member that responds
}
