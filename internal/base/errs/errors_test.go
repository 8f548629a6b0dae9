package errs

import (
	"context"
	"errors"
	"fmt"
	"testing"
)

// Clients rely on status, code and outcome, so they never change.
func TestDeclarations(t *testing.T) {
	want := map[error]string{
		KeyNotFound:            "404 key_not_found not_applied",
		EmptyKey:               "400 bad_request not_applied",
		KeyTooLong:             "414 key_too_long not_applied",
		TooLarge:               "413 too_large not_applied",
		Precondition:           "412 precondition_failed not_applied",
		NotAwaitingRestore:     "412 precondition_failed not_applied",
		RestoreSuperseded:      "412 precondition_failed not_applied",
		AwaitingRestore:        "503 awaiting_restore not_applied",
		LeaseExists:            "400 bad_request not_applied",
		LeaseNotFound:          "404 lease_not_found not_applied",
		ExceedsMemory:          "413 too_large not_applied",
		ReadsTooMuch:           "413 too_large not_applied",
		Compacted:              "410 revision_compacted not_applied",
		FutureRevision:         "400 future_revision not_applied",
		TooManyWatches:         "429 overloaded not_applied",
		IdempotencyMismatch:    "422 idempotency_mismatch not_applied",
		IdempotencyExpired:     "409 idempotency_expired not_applied",
		TooManyIdempotencyKeys: "429 overloaded not_applied",
		MemberExists:           "409 member_exists not_applied",
		MemberNotFound:         "404 member_not_found not_applied",
		MemberUnreachable:      "504 member_silent unknown",
		MembershipInProgress:   "409 membership_in_progress not_applied",
		QuorumAtRisk:           "409 quorum_at_risk not_applied",
		LastVoter:              "409 quorum_at_risk not_applied",
		LearnerBehind:          "412 precondition_failed not_applied",
		TransferRefused:        "409 transfer_refused not_applied",
		TransferTimeout:        "504 transfer_timeout unknown",
		NoLeader:               "503 no_leader not_applied",
		NoCluster:              "503 no_leader not_applied",
		NewCluster:             "503 no_leader not_applied",
		NoState:                "503 no_leader not_applied",
		StateSuspect:           "503 no_leader not_applied",
		Diverged:               "503 stopping not_applied",
		Stopping:               "503 stopping not_applied",
		Overloaded:             "429 overloaded not_applied",
		Outdated:               "503 unavailable not_applied",
		DiskHangs:              "503 unavailable not_applied",
		MemberFull:             "503 unavailable not_applied",
		DiskLow:                "507 disk_low not_applied",
		VolumeTooSmall:         "507 disk_low not_applied",
		MemoryLow:              "507 memory_low not_applied",
		BackupAborted:          "507 memory_low not_applied",
		HistoryTooLarge:        "507 memory_low not_applied",
		QuotaExceeded:          "507 quota_exceeded not_applied",
		Unauthenticated:        "401 unauthenticated not_applied",
		Forbidden:              "403 forbidden not_applied",
		Unprotected:            "400 bad_request not_applied",
		TokenExists:            "409 token_exists not_applied",
		TokenNotFound:          "404 token_not_found not_applied",
		TooManyTokens:          "400 bad_request not_applied",
		HostNotAllowed:         "421 host_not_allowed not_applied",
		CrossOrigin:            "403 cross_origin not_applied",
		BadRequest:             "400 bad_request not_applied",
		Unsupported:            "501 unsupported not_applied",
		AmbiguousPath:          "409 ambiguous_path not_applied",
		PathNotFound:           "404 path_not_found not_applied",
		MethodNotAllowed:       "405 method_not_allowed not_applied",
		Incomplete:             "400 incomplete not_applied",
		NotProposed:            "429 overloaded not_applied",
		ReadTimeout:            "504 commit_timeout unknown",
		Lagging:                "503 unavailable unknown",
		CommitTimeout:          "504 commit_timeout unknown",
		Internal:               "500 internal unknown",
		Canceled:               "504 commit_timeout unknown",
	}
	for _, err := range All() {
		e := Find(fmt.Errorf("put: %w", err))
		if got := fmt.Sprint(e.Status, " ", e.Code, " ", e.Outcome); got != want[err] {
			t.Errorf("%v: %s, want %q", err, got, want[err])
		}
		if e.Title == "" || e.Hint == "" {
			t.Errorf("%v has no title or no hint", err)
		}
	}
}

func TestFind(t *testing.T) {
	for _, x := range []struct {
		err    error
		like   error // the declared error whose response it gets
		detail string
	}{
		{fmt.Errorf("put: %w", KeyNotFound), KeyNotFound, "put: " + KeyNotFound.Error()},
		{fmt.Errorf("put: %w", &CompactedError{7}), Compacted, "put: " + (&CompactedError{7}).Error()},
		{fmt.Errorf("%w: %w", NoLeader, CommitTimeout), CommitTimeout, NoLeader.Error() + ": " + CommitTimeout.Error()},
		{errors.Join(CommitTimeout, NoLeader), CommitTimeout, CommitTimeout.Error() + "\n" + NoLeader.Error()},
		{errors.Join(errors.New("a"), NoLeader, Stopping), NoLeader, "a\n" + NoLeader.Error() + "\n" + Stopping.Error()},
		{errors.Join(context.Canceled, NoLeader), NoLeader, "context canceled\n" + NoLeader.Error()},
		{context.DeadlineExceeded, CommitTimeout, "context deadline exceeded"},
		{context.Canceled, Canceled, "context canceled"},
		{errors.New("secret"), Internal, Internal.Error()},
	} {
		want := x.like.(*declared).response
		want.Detail = x.detail
		if got := Find(x.err); got != want {
			t.Errorf("%v: %+v, want %+v", x.err, got, want)
		}
	}
}
