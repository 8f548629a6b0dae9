//go:build long

package etcdswap

import "testing"

func TestLargeElection(t *testing.T) {
	runScenarios(t, map[string]scenario{
		"three voters":          {members: 3, voters: 0b111, maxTerm: 4, maxEntries: 4},
		"a replacement":         {members: 4, voters: 0b0111, changes: []set{0b1111, 0b1110}, maxTerm: 2, maxEntries: 3},
		"five voters, unlocked": {members: 5, voters: 0b11111, maxTerm: 1, maxEntries: 2, maxUnlocks: 1},
		"changes, unlocked":     {members: 3, voters: 0b111, changes: []set{0b011, 0b001}, maxTerm: 2, maxEntries: 4, maxUnlocks: 3},
	})
}
