package undo

import (
	"testing"

	"pontoon/internal/data/record"
)

func TestGuard(t *testing.T) {
	write := func(key, value string, replaces int64) Change {
		return Change{Before: record.Entry{ModRevision: replaces}, After: &Version{Key: key, Value: []byte(value), Exists: true}}
	}
	reviewed := []Change{write("p/a", "", 2), write("p/b", "secret", 0)}
	guard, ok := ParseGuard((&Match{InstanceIDs: []uint64{11, 13}}).NewGuard(7, reviewed).String())
	if !ok || guard.Revision != 7 || !covers(guard, reviewed, []uint64{5, 11}) {
		t.Fatalf("the guard %v does not cover its own changes after a membership change", guard)
	}

	if printed, _ := ParseGuard("7-99ed98fd29e5e51728e76513"); !covers(printed, reviewed, []uint64{11}) {
		t.Error("a guard with a single tag, as earlier releases have printed it, does not cover its changes")
	}

	for name, changes := range map[string][]Change{
		"fewer changes":    reviewed[:1],
		"another value":    {reviewed[0], write("p/b", "sesame", 0)},
		"another key":      {reviewed[0], write("q/b", "secret", 0)},
		"another version":  {write("p/a", "", 3), reviewed[1]},
		"a delete instead": {{Before: reviewed[0].Before, After: &Version{Key: "p/a"}}, reviewed[1]},
	} {
		if covers(guard, changes, []uint64{11}) {
			t.Errorf("the guard covers %s", name)
		}
	}
	if covers(guard, reviewed, []uint64{17}) {
		t.Error("another cluster can confirm a guess of the values")
	}
	guard.Revision++
	if covers(guard, reviewed, []uint64{11}) {
		t.Error("the guard is valid with another revision")
	}

	for _, text := range []string{"", "7", "7-", "7-00", "0-000000000000000000000000", "x-000000000000000000000000"} {
		if _, ok := ParseGuard(text); ok {
			t.Errorf("ParseGuard accepts %q", text)
		}
	}
}

func covers(g Guard, changes []Change, instanceIDs []uint64) bool {
	m := Match{Guard: g, InstanceIDs: instanceIDs}
	return m.isTagOf(g.changes[:], digestChanges(changes))
}
