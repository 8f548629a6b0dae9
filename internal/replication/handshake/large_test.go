//go:build long

package handshake

import "testing"

// TestLargeHandshake is TestHandshake with wider bounds.
func TestLargeHandshake(t *testing.T) {
	all := []milestone{retired, missed, lateMessage}
	runSearches(t, []passingSearch{
		{
			"no rollback",
			handshakeSearch{a: budget{restarts: 1}, b: budget{writes: 1, restarts: 1, renewals: 1}, delayed: 1, sessions: 4},
			[]milestone{lateMessage, admittedAfterRenewal},
		},
		{
			"a restart and a wrong clock",
			handshakeSearch{b: budget{writes: 2, restarts: 1, rollbacks: 1}, wrongClock: true, delayed: 1, sessions: 4},
			append(all, lowerIncarnation),
		},
		{
			"restarts of both",
			handshakeSearch{a: budget{restarts: 1}, b: budget{writes: 1, restarts: 1, rollbacks: 1}, delayed: 1, sessions: 3},
			all,
		},
		{
			"renewals of both",
			handshakeSearch{a: budget{renewals: 1}, b: budget{writes: 1, renewals: 1, rollbacks: 1}, delayed: 1, sessions: 3},
			append(all, admittedAfterRenewal),
		},
		{
			"two delayed messages",
			handshakeSearch{a: budget{restarts: 1}, b: budget{writes: 1, rollbacks: 1}, delayed: 2, sessions: 3},
			all,
		},
		{"three delayed messages", handshakeSearch{b: budget{writes: 1, rollbacks: 1}, delayed: 3, sessions: 3}, all},
		{
			"two rollbacks",
			handshakeSearch{b: budget{writes: 2, rollbacks: 2}, wrongClock: true, delayed: 1, sessions: 3},
			all,
		},
		{
			"rollbacks of both",
			handshakeSearch{a: budget{writes: 1, rollbacks: 1}, b: budget{writes: 1, rollbacks: 1}, delayed: 1, sessions: 3},
			all,
		},
	})
}

// TestLargeGuarantee is TestGuarantee with wider bounds.
func TestLargeGuarantee(t *testing.T) {
	all := []milestone{retired, missed, commitAfterRetirement}
	replacement := []change{{replace, b}, {promote, d}}
	runSearches(t, []passingSearch{
		{"three terms", cluster{voters: 3, fault: rollback, terms: 3}, append(all, outdatedLeader)},
		{"restarts", cluster{voters: 3, fault: rollback, terms: 2, restarts: 1, peerRestarts: 1}, all},
		{
			"early sends and lost acknowledgments",
			cluster{
				voters: 3, firstLeader: b, fault: rollback, terms: 2, restarts: 1, earlySends: true, lostAcks: true,
			},
			append(all, sentEarly),
		},
		{
			"all peers can detect the rollback",
			cluster{voters: 3, fault: witnessedRollback, terms: 2, writes: 1, restarts: 1, earlySends: true},
			[]milestone{retired, commitAfterRetirement, sentEarly},
		},
		{
			"a removal",
			cluster{voters: 3, changes: []change{{remove, c}}, fault: rollback, terms: 2, writes: 1},
			append(all, changesCommitted),
		},
		{
			"the removal of the member",
			cluster{voters: 3, changes: []change{{remove, b}}, fault: rollback, terms: 2, writes: 1},
			append(all, changesCommitted),
		},
		{
			"a promotion",
			cluster{voters: 2, learners: 1, changes: []change{{promote, c}}, fault: rollback, terms: 2, writes: 1},
			append(all, changesCommitted),
		},
		{
			"a rollback and a replacement",
			cluster{voters: 3, changes: replacement, fault: rollback, terms: 2},
			append(all, changesCommitted, successorLeads),
		},
		{
			"damage and a replacement",
			cluster{voters: 3, changes: replacement, fault: damage, terms: 3, writes: 1},
			[]milestone{changesCommitted, successorLeads},
		},
		{"four voters", cluster{voters: 4, fault: rollback, terms: 2}, all},
		{"five voters", cluster{voters: 5, fault: rollback, terms: 2, passive: ^only(c)}, append(all, outdatedLeader)},
		{
			"five voters and damage",
			cluster{voters: 5, fault: damage, terms: 3, passive: only(a) | only(d)},
			[]milestone{commitAfterRetirement, outdatedLeader},
		},
	})
}
