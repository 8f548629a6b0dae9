package transport

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"pontoon/internal/base/errs"
)

// Each error arrives as itself. The codes are part of the protocol.
func TestRefusalCodes(t *testing.T) {
	var codes []string
	for _, r := range refusals {
		want := fmt.Errorf("%w: member 7", r.err)
		sent := newChangeResponse(want)
		if got := sent.err(); !errors.Is(got, r.err) || got.Error() != want.Error() {
			t.Errorf("%+v was read as %v", sent, got)
		}
		codes = append(codes, sent.Code)
	}
	const want = "commit_timeout transfer_timeout no_change conflict bad_request last_voter learner_behind member_exists " +
		"member_not_found membership_in_progress no_leader quorum_at_risk transfer_refused unsupported"
	if got := strings.Join(codes, " "); got != want {
		t.Errorf("the codes are %s, want %s", got, want)
	}
	if err := newChangeResponse(nil).err(); err != nil {
		t.Errorf("a success was read as %v", err)
	}
}

func TestChangeResponses(t *testing.T) {
	for _, x := range []struct {
		err  error
		code string
		text string // as the receiver has it
	}{
		{errs.NoLeader, "no_leader", errs.NoLeader.Error()},
		{fmt.Errorf("%w: %w", errs.NoLeader, errs.CommitTimeout), "commit_timeout",
			errs.CommitTimeout.Error() + ": " + errs.NoLeader.Error() + ": " + errs.CommitTimeout.Error()},
		{errors.New("not in the list"), "", "not in the list"},
	} {
		if v := newChangeResponse(x.err); v.Code != x.code || v.err().Error() != x.text {
			t.Errorf("%v: sent %+v, which was read as %v", x.err, v, v.err())
		}
	}
	later := changeResponse{Code: "of_a_later_release", Detail: ": member 7"}
	if err := later.err(); err == nil || err.Error() != "of_a_later_release: member 7" {
		t.Errorf("an unknown code was read as %v", err)
	}
}
