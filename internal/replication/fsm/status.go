package fsm

import (
	"context"
	"errors"
	"sync/atomic"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/data/watch"
	"pontoon/internal/replication/consistency"
)

// ApplyStatus is what the state machine publishes for other goroutines.
type ApplyStatus struct {
	Applied     wait.Index // last log entry that the data shows
	Revision    wait.Index // of the data
	Clock       atomic.Pointer[leaseclock.ClockState]
	Report      atomic.Pointer[consistency.Summary] // comparisons of the data that the raft loop should propose
	Consistency wait.Value[consistency.Status]

	Watches watch.Hub
	Changes chan struct{} // capacity 1: there may be changes for the watches
	Stopped <-chan struct{}
}

// NewApplyStatus returns an empty status. stopped is closed when requests should no longer wait.
func NewApplyStatus(stopped <-chan struct{}) *ApplyStatus {
	return &ApplyStatus{Changes: make(chan struct{}, 1), Stopped: stopped}
}

// SignalChanges wakes the goroutine that delivers changes to the watches.
func (v *ApplyStatus) SignalChanges() { wait.Signal(v.Changes) }

// CheckConsistent returns an error if the data must not be read: errs.Diverged if it is wrong, errs.StateSuspect if
// members disagree and no majority has confirmed a version yet.
func (v *ApplyStatus) CheckConsistent() error {
	switch v.Consistency.Load() {
	case consistency.Diverged:
		return errs.Diverged
	case consistency.Suspect:
		return errs.StateSuspect
	}
	return nil
}

// WaitUntilConsistent is like CheckConsistent, but waits while members disagree.
func (v *ApplyStatus) WaitUntilConsistent(ctx context.Context) error {
	for {
		if err := v.CheckConsistent(); !errors.Is(err, errs.StateSuspect) {
			return err
		}
		changed := v.Consistency.Changed()
		if v.Consistency.Load() != consistency.Suspect {
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.StateSuspect
		case <-v.Stopped:
			return errs.Stopping
		}
	}
}
