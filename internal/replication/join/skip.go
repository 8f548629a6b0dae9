package join

import (
	"context"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
)

// Store is the running member, for SkipRevisions.
type Store interface {
	Summary() replica.Summary
	Leader() uint64
	Propose(ctx context.Context, c *kv.Command) (kv.Result, error)
}

// SkipRevisions opens a cluster that was created with --bump-revision, and returns when it is open or ctx ends.
//
// Such a cluster starts from a snapshot of a lost one, whose clients may have seen later revisions. So that it does not
// use those revisions again, it refuses clients until it has skipped ahead to a revision that is derived from the
// clock. The skip must be a log entry, because the members must create identical states, and their clocks differ. Only
// the leader proposes it: to a member whose clock is a moment behind, another member's skip would look like a wrong
// clock.
func SkipRevisions(ctx context.Context, store Store, cfg *config.Config, log *zap.Logger) {
	const pollInterval = 10 * time.Millisecond // the member is ready as soon as there is a leader
	skipTask := logging.Task{
		Name: "revision skip",
		Message: "could not skip revisions for " + cfg.Flag("bump-revision") +
			"; clients are refused until a retry succeeds",
		Hint:  "check that a majority of the members is running",
		Grace: logging.ElectionGrace,
	}
	mayBeDue := func() bool {
		data := store.Summary()
		return data.AwaitsSkip || data.Revision == 0 // a member that has just joined has no data yet
	}
	for mayBeDue() && wait.Sleep(ctx, pollInterval) == nil {
		if store.Leader() == cfg.ID && store.Summary().AwaitsSkip {
			skipTask.Report(log, proposeSkip(ctx, store, cfg))
		}
	}
	skipTask.Report(log, nil)
}

func proposeSkip(ctx context.Context, store Store, cfg *config.Config) error {
	ctx, cancel := context.WithTimeout(ctx, cfg.DefaultTimeout)
	defer cancel()
	now := time.Now()
	to := kv.SkipInsteadOfBump(store.Summary().Revision, int64(cfg.BumpRevision), now)
	for _, command := range kv.FinishSkip(to, now) {
		if _, err := store.Propose(ctx, &command); err != nil {
			return err
		}
	}
	return nil
}
