package frontend

import (
	"context"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
)

// announceTimeout limits one attempt to announce a change, and is also the time between two attempts.
const announceTimeout = 5 * time.Second

var announceTask = logging.Task{
	Name:    "credential announcement",
	Message: "could not announce that credentials have changed; will retry",
	Hint:    "check that writes through this member succeed",
	Grace:   logging.ElectionGrace,
}

// AnnounceCredentialChanges proposes a kv.OpCredentialsChanged whenever the count of trustChanges grows, until ctx
// ends. It repeats the proposal until it succeeds. An unnecessary proposal only makes the writes in progress take twice
// as long.
//
// Operators wait for this function's log message when they rotate the secret: no write that was checked before the
// change can be applied after that message.
func AnnounceCredentialChanges(ctx context.Context, trustChanges *wait.Value[int], propose Proposer, log *zap.Logger) {
	announced := 0
	for ctx.Err() == nil {
		changed, count := trustChanges.Watch()
		if count == announced {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}

		attempt, cancel := context.WithTimeout(ctx, announceTimeout)
		_, err := propose(attempt, &kv.Command{Op: kv.OpCredentialsChanged})
		announceTask.Report(log, err)
		if err != nil {
			<-attempt.Done()
		} else {
			announced = count
			log.Info("credentials have changed: pending writes are applied only if their credentials are still valid")
		}
		cancel()
	}
}
