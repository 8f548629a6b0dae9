package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
)

// This file defines the failures that a Schedule reports.

// task is a logging.Task whose hint is for a directory. The hint is a format, in which %s stands for --backup-dir.
type task logging.Task

// report is like logging.Task.Report, but completes the hint, or replaces it if a request to a bucket has failed.
func (s *Schedule) report(t task, err error, fields ...zap.Field) {
	_, isAboutCredentials := errors.AsType[credentialsError](err)
	request, hasPath := errors.AsType[*fs.PathError](err)
	switch {
	case isAboutCredentials:
		t.Hint = "check that the bucket's credentials are valid, and may list, get, put and delete its objects"
	case hasPath && InBucket(request.Path):
		t.Hint = "check the bucket, the connection to it, and its endpoint and credentials in the AWS_* variables or the profile"
	default:
		t.Hint = fmt.Sprintf(t.Hint, s.Names.Flag("backup-dir"))
	}
	logging.Task(t).Report(s.Log, err, fields...)
}

var writeTask = task{
	Name:    "backup",
	Message: "backup failed; will retry",
	Hint:    "check that %s is writable and has space",
}

var extraTask = task{
	Name:    "extra backup",
	Message: "could not back up the latest changes; will retry",
	Hint:    writeTask.Hint,
}

var listTask = task{
	Name:    "backup listing",
	Message: "could not list the backups",
	Hint:    "check that %s is readable",
	Grace:   interval, // a bucket may fail to respond once
}

var verifyTask = task{
	Name:    "backup verification",
	Message: "a backup cannot be used; a new one will be written",
	Hint:    "check the disk or the bucket of %s",
}

var pruneTask = task{
	Name:    "backup deletion",
	Message: "could not delete an old backup; will retry",
	Hint:    "check that the member may delete files in %s",
}

var measureTask = task{
	Name:    "backup measurement",
	Message: "could not list the backups on the data's disk; they cannot be deleted when space is low",
	Hint:    "check that %s is readable",
}

var makeRoomTask = task{
	Name:    "backup deletion for space",
	Message: "could not delete old backups to free disk space",
	Hint:    "check that the member may delete files in %s",
}

// hangTime is how long a backup may be overdue before the schedule counts as hung. A file system that does not respond
// returns no error.
const hangTime = time.Hour

var errHung = errors.New("the disk or the bucket is not responding")

// reportWrite records the result of an attempt to write a regular backup.
func (s *Schedule) reportWrite(ctx context.Context, err error) {
	if ctx.Err() != nil { // the member is stopping
		return
	}
	s.regularFails.Store(err != nil && !errors.Is(err, ErrEmpty))
	switch {
	case errors.Is(err, ErrEmpty):
		err = nil
	case errors.Is(err, errs.DiskLow): // leaving space for the data is not a fault, so the status shows it only as advice
		s.Log.Warn(writeTask.Message, zap.String("dir", s.Dir), zap.Error(err))
		s.failures.Add(1)
		s.shortened.Store(true)
		err = nil
	case err != nil:
		s.failures.Add(1)
	case !s.atLimit.Load():
		s.shortened.Store(false)
	}
	s.report(writeTask, err, zap.String("dir", s.Dir))
}

// reportExtra records the result of an attempt to write an extra backup. A nil err can also mean that this member no
// longer needs to write it.
func (s *Schedule) reportExtra(err error) {
	if err != nil {
		s.failures.Add(1)
	}
	s.extraFails.Store(err != nil)
	s.report(extraTask, err, zap.String("dir", s.Dir))
}
