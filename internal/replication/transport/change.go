package transport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
)

// A member forwards membership changes to the leader.

const (
	changePath     = "/pontoon/change"
	maxChangeBytes = 128 << 10 // a change with all the URLs that two members may have
)

// changeResponse is the response to a change. The zero value means that the change was made.
type changeResponse struct {
	Code   string `json:"code,omitempty"`   // from refusals; empty for any other error
	Detail string `json:"detail,omitempty"` // follows the text of the code's error, such as ": member 7"
}

// refusals are the errors that members return to each other. Their codes are part of the protocol: never change one.
// For an error that wraps two of them the first one counts, so those with an unknown outcome come first.
//
// Members or commands also compare these texts, which therefore must not change either:
//   - "incompatible version" and "cluster ID mismatch": rafthttp reads them from responses with status 412.
//   - identity.OnlyTLS: members and commands use it to recognize a port that requires TLS.
//   - errNoSnapshot: members use it to recognize a peer that responds, but cannot identify itself yet.
//
// When a member joins, it compares no texts, only status codes and fields of ClusterInfo.
var refusals = []struct {
	code string
	err  error
}{
	{"commit_timeout", errs.CommitTimeout},
	{"transfer_timeout", errs.TransferTimeout},
	{"no_change", membership.ErrNoChange},
	{"conflict", membership.ErrConflict},
	{"bad_request", errs.BadRequest},
	{"last_voter", errs.LastVoter},
	{"learner_behind", errs.LearnerBehind},
	{"member_exists", errs.MemberExists},
	{"member_not_found", errs.MemberNotFound},
	{"membership_in_progress", errs.MembershipInProgress},
	{"no_leader", errs.NoLeader},
	{"quorum_at_risk", errs.QuorumAtRisk},
	{"transfer_refused", errs.TransferRefused},
	{"unsupported", errs.Unsupported},
}

// newChangeResponse returns the response for the result of a change.
func newChangeResponse(err error) changeResponse {
	if err == nil {
		return changeResponse{}
	}
	for _, r := range refusals {
		if errors.Is(err, r.err) {
			detail, ok := strings.CutPrefix(err.Error(), r.err.Error())
			if !ok {
				detail = ": " + err.Error()
			}
			return changeResponse{Code: r.code, Detail: detail}
		}
	}
	return changeResponse{Detail: err.Error()}
}

// err is the inverse of newChangeResponse.
func (r changeResponse) err() error {
	if r == (changeResponse{}) {
		return nil
	}
	for _, refusal := range refusals {
		if r.Code == refusal.code {
			return fmt.Errorf("%w%s", refusal.err, r.Detail)
		}
	}
	return errors.New(r.Code + r.Detail)
}

// Change calls Node.Change on a peer. Without a response, the outcome is unknown, and the error is
// errs.CommitTimeout.
func (t *Transport) Change(ctx context.Context, id types.ID, c membership.TableChange) error {
	body, err := json.Marshal(c)
	if err != nil {
		return err
	}
	var response changeResponse
	request := call{method: http.MethodPost, url: changePath, body: body}
	if err := t.call(ctx, id, request, &response); err != nil {
		return fmt.Errorf("%w: %w", errs.CommitTimeout, err)
	}
	return response.err()
}

// serveChange handles the request that Change sends.
func (t *Transport) serveChange(w http.ResponseWriter, r *http.Request) {
	var c membership.TableChange
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxChangeBytes)).Decode(&c); err != nil {
		http.Error(w, "no change of members: "+err.Error(), http.StatusBadRequest)
		return
	}
	response := newChangeResponse(t.Node.Change(r.Context(), c))
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(response) // an error means that the caller has left
}
