package undo

import (
	"testing"

	"pontoon/internal/data/record"
)

func TestReview(t *testing.T) {
	write := func(key, value string, replaces int64) Change {
		return Change{Before: record.Entry{ModRevision: replaces}, After: &Version{Key: key, Value: []byte(value), Exists: true}}
	}
	reviewed := []Change{write("p/a", "", 2), write("p/b", "secret", 0)}
	review, ok := ParseReview(NewReview(7, reviewed, []uint64{11, 13}).String())
	if !ok || review.Revision != 7 || !review.covers(reviewed, []uint64{5, 11}) {
		t.Fatalf("the review %v does not cover its own changes after a membership change", review)
	}

	for name, changes := range map[string][]Change{
		"fewer changes":    reviewed[:1],
		"another value":    {reviewed[0], write("p/b", "sesame", 0)},
		"another key":      {reviewed[0], write("q/b", "secret", 0)},
		"another version":  {write("p/a", "", 3), reviewed[1]},
		"a delete instead": {{Before: reviewed[0].Before, After: &Version{Key: "p/a"}}, reviewed[1]},
	} {
		if review.covers(changes, []uint64{11}) {
			t.Errorf("the review covers %s", name)
		}
	}
	if review.covers(reviewed, []uint64{17}) {
		t.Error("another cluster can confirm a guess of the values")
	}
	review.Revision++
	if review.covers(reviewed, []uint64{11}) {
		t.Error("the review is valid with another revision")
	}

	for _, text := range []string{"", "7", "7-", "7-00", "0-000000000000000000000000", "x-000000000000000000000000"} {
		if _, ok := ParseReview(text); ok {
			t.Errorf("ParseReview accepts %q", text)
		}
	}
}
