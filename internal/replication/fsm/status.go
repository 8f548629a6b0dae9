package fsm

import (
	"context"
	"errors"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/data/watch"
	"pontoon/internal/replication/consistency"
)

// ApplyStatus is what the state machine publishes: after each commit, and as soon as Consistency.Status changes.
type ApplyStatus struct {
	Applied     uint64 // last log entry applied to the data
	Clock       leaseclock.ClockState
	Consistency consistency.Summary // the comparison of the data with that of other members
	LatestBatch kv.BatchID          // the latest batch proposed with this member's ID

	DataBytes     int64 // memory that the data uses, without the history
	SnapshotBytes int64 // estimated size of a snapshot of the data
}

// Diverged reports whether the data is known to be wrong.
func (s ApplyStatus) Diverged() bool { return s.Consistency.Status == consistency.Diverged }

// CheckConsistent returns an error if the data must not be read: errs.Diverged if it is wrong, errs.StateSuspect if
// members disagree and no majority has confirmed a version yet.
func (s ApplyStatus) CheckConsistent() error {
	switch s.Consistency.Status {
	case consistency.Diverged:
		return errs.Diverged
	case consistency.Suspect:
		return errs.StateSuspect
	}
	return nil
}

// Shared is what the state machine shares with other goroutines, other than the data itself.
type Shared struct {
	Status wait.Value[ApplyStatus]

	// Requests wait for these. They advance after Status has been published.
	Applied  wait.Index // last log entry applied to the data
	Revision wait.Index // of the data

	Watches watch.Hub
	Changes chan struct{} // capacity 1: there may be changes for the watches
	Stopped <-chan struct{}
}

// NewShared returns the shared state of an empty state machine. stopped is closed when requests should no longer wait.
func NewShared(stopped <-chan struct{}) *Shared {
	return &Shared{Changes: make(chan struct{}, 1), Stopped: stopped}
}

// SignalChanges wakes the goroutine that delivers changes to the watches.
func (s *Shared) SignalChanges() { wait.Signal(s.Changes) }

// Consistency returns the result of comparing the data with that of other members.
func (s *Shared) Consistency() consistency.Status { return s.Status.Load().Consistency.Status }

// WaitUntilConsistent is like ApplyStatus.CheckConsistent, but waits while members disagree.
func (s *Shared) WaitUntilConsistent(ctx context.Context) error {
	if s.Consistency() == consistency.Consistent {
		return nil // the usual case takes no lock
	}
	for {
		changed, status := s.Status.Watch()
		if err := status.CheckConsistent(); !errors.Is(err, errs.StateSuspect) {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.StateSuspect
		case <-s.Stopped:
			return errs.Stopping
		}
	}
}
