package frontend

import (
	"context"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
)

// fenceTimeout limits one attempt to propose a fence, and is also the time between two attempts.
const fenceTimeout = 5 * time.Second

// ProposeFences proposes a fence (see kv.CheckedCredentials) whenever the count of trustChanges grows, until ctx ends. It repeats
// the proposal until it succeeds. An unnecessary fence only makes the writes in progress take twice as long.
func ProposeFences(ctx context.Context, trustChanges *wait.Value[int], propose Proposer, log *zap.Logger) {
	for fenced := 0; ctx.Err() == nil; {
		changed, count := trustChanges.Watch()
		if count == fenced {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}

		attempt, cancel := context.WithTimeout(ctx, fenceTimeout)
		if _, err := propose(attempt, &kv.Command{Op: kv.OpFence}); err != nil {
			log.Debug("could not propose a fence", zap.Error(err))
			<-attempt.Done()
		} else {
			fenced = count
			log.Info("credentials have changed: pending writes are applied only if their credentials are still valid")
		}
		cancel()
	}
}
