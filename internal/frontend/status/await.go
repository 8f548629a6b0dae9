package status

import (
	"context"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
)

const (
	restoreHint      = "run pontoon restore with a backup or, if there is none, pontoon restore --empty"
	restoreReminders = time.Minute // between two messages in the log
)

// awaitsRestore reports whether the cluster is closed to clients. The data of a member that is lagging or replaying its
// log may be from before the restore, and an operator who believed it would restore again. So the member catches up
// first, and returns an error if it cannot.
func (r *Reporter) awaitsRestore(ctx context.Context) (bool, error) {
	if !r.o.Data.AwaitsRestore() {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	err := r.o.Read(ctx)
	if !r.o.Data.AwaitsRestore() {
		return false, nil
	}
	return err == nil, err
}

var awaitingRestore = errs.AwaitingRestore.Error() + ", and refuses clients: " + restoreHint

// restoreProblems describes the result of awaitsRestore for operators.
func restoreProblems(awaits bool, err error) []string {
	switch {
	case awaits:
		return []string{awaitingRestore}
	case err != nil:
		return []string{"this member refuses clients until it learns whether the cluster has been restored: " + err.Error()}
	}
	return nil
}

// MonitorRestore logs that the cluster is closed, and when it opens. It returns then, or when ctx ends.
func (r *Reporter) MonitorRestore(ctx context.Context, mayBeClosed func() bool) {
	var logged time.Time
	for mayBeClosed() {
		if time.Since(logged) >= restoreReminders {
			if awaits, _ := r.awaitsRestore(ctx); awaits { // MonitorAvailability logs why reads fail
				r.o.Log.Warn(awaitingRestore)
				logged = time.Now()
			}
		}
		if wait.Sleep(ctx, 250*time.Millisecond) != nil {
			return
		}
	}
	if !logged.IsZero() {
		r.o.Log.Info("the restore is complete: serving clients")
	}
}
