package kv

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pontoon/internal/data/history"
)

// Each revision keeps its author in the list, in the archive, in a snapshot, and when earlier revisions are erased.
func TestAuthors(t *testing.T) {
	s := NewState()
	by := func(principal string, c Command) Command {
		c.By = principal
		return c
	}
	apply(t, s, put("a", "1"), by(Anonymous, del("a")), createToken("app", 0, AllRights))
	app, _ := s.Token("app")
	apply(t, s,
		by(app.Principal, then(opPut("b", "1"), opPut("c", "1"))),
		by(app.Principal, Command{Op: OpDeleteRange}),
		grant(time.Hour, 0), putLease("revoked", 1), by(app.Principal, Command{Op: OpRevoke, Lease: 1}),
		putTTL("expired", time.Second, 0),
	)
	apply(t, s, advanceClock(0, 0, 9))
	apply(t, s, advanceClock(5000, 0, 9))
	want := []string{
		"8 " + history.AuthorExpiry + " -expired", "7 root expired", "6 app -revoked", "5 root revoked",
		"4 app -b -c", "3 app b c", "2 " + AnonymousName + " -a", "1 root a",
	}

	expect := func(when string, want []string) {
		t.Helper()
		_, restored := restore(t, snapshot(t, nil, s))
		for _, s := range []*State{s, restored} {
			if got := describeRevisions(s.History()); !slices.Equal(got, want) {
				t.Errorf("%s:\n got %q\nwant %q", when, got, want)
			}
		}
	}
	expect("in the list", want)
	apply(t, s, smallBlocks(150))
	expect("in the archive", want)
	apply(t, s, dropThrough(1))
	expect("after a drop", want[:7])
	apply(t, s, Command{Op: OpEraseHistory})
	expect("after an erase", nil)
}

// describeRevisions returns the number, the author and the keys of each revision, newest first.
func describeRevisions(h history.History) (all []string) {
	for r := range h.Backward(h.Revision()) {
		text := fmt.Sprint(r.Number, " ", r.Author)
		for c := range r.Changes {
			text += " "
			if c.Deleted {
				text += "-"
			}
			text += c.Key
		}
		all = append(all, text)
	}
	return all
}

// Members that disagree about an author have different hashes.
func TestHashCoversAuthors(t *testing.T) {
	for _, recent := range []int64{0, history.MaxRecentBytes} {
		hash := func(principal string) uint64 {
			s := NewState()
			apply(t, s, limitHistory(unlimited, recent), Command{Op: OpPut, Key: "k", By: principal})
			return s.Hash()
		}
		if hash("") == hash(Anonymous) {
			t.Errorf("the hashes are equal with %d bytes of recent events", recent)
		}
	}
}
