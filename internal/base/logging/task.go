package logging

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Task is a kind of background work, whose errors no client receives. It reports the result of each attempt:
//
//	var backupTask = logging.Task{Name: "backup", Message: "backup failed; will retry", Hint: "check --backup-dir"}
//
//	backupTask.Report(log, err)
//
// That one call logs a failure, and shows it in the member's status and metrics until an attempt succeeds. The failures
// are stored in the logger (see TrackFailures), so any code that can log can also report.
type Task struct {
	Name    string // identifies the task within a member
	Message string // what has failed, and the consequence
	Hint    string // what the operator can do

	// Grace is how long attempts must keep failing before that counts. It is for work that also fails in a healthy
	// cluster, for example during an election.
	Grace time.Duration
	// Expiry is how long a failure counts if it is not repeated. It is for work that may not be attempted again. Zero
	// means that only a success ends the failure.
	Expiry time.Duration
}

// ElectionGrace is the Grace of a task that needs a leader. Being without a leader for longer is a separate problem.
const ElectionGrace = 30 * time.Second

// Report records the result of an attempt; a nil err means that it has succeeded. An error that is repeated is logged
// only once. Report never blocks.
func (t Task) Report(log *zap.Logger, err error, fields ...zap.Field) {
	all := failuresOf(log)
	if err == nil {
		if all.remove(t) {
			log.Info("a background task is working again", zap.String("task", t.Name))
		}
		return
	}

	level := zap.DebugLevel
	if isNew := all.add(t, err); isNew {
		level = zap.ErrorLevel
	}
	details := []zap.Field{zap.Error(err), zap.String("hint", t.Hint)}
	log.Log(level, t.Message, slices.Concat(fields, details)...)
}

// Failures returns one line for each task that is failing, with its message, its latest error and its hint.
func Failures(log *zap.Logger) []string {
	all := failuresOf(log)
	all.mu.Lock()
	defer all.mu.Unlock()

	var failing []string
	for _, name := range slices.Sorted(maps.Keys(all.mu.streaks)) {
		if s := all.mu.streaks[name]; s.counts() {
			failing = append(failing, s.problem())
		}
	}
	return failing
}

// CountFailures returns the number of tasks that are failing with an error that wraps target.
func CountFailures(log *zap.Logger, target error) (n int) {
	all := failuresOf(log)
	all.mu.Lock()
	defer all.mu.Unlock()

	for _, s := range all.mu.streaks {
		if s.counts() && errors.Is(s.err, target) {
			n++
		}
	}
	return n
}

// TrackFailures returns a logger that stores the failures of tasks, and shares them with the loggers that With, Sampled
// and RateLimited derive from it. Any other logger treats each failure as the first one.
func TrackFailures(log *zap.Logger) *zap.Logger {
	return withFailures(log, newFailureSet())
}

func withFailures(log *zap.Logger, all *failureSet) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return trackingCore{c, all} }))
}

func failuresOf(log *zap.Logger) *failureSet {
	if c, ok := log.Core().(trackingCore); ok {
		return c.failures
	}
	return newFailureSet()
}

// trackingCore attaches a failureSet to a logger.
type trackingCore struct {
	zapcore.Core
	failures *failureSet
}

func (c trackingCore) With(fields []zap.Field) zapcore.Core {
	return trackingCore{c.Core.With(fields), c.failures}
}

// failureSet holds the tasks of one member whose latest attempt has failed.
type failureSet struct {
	mu struct {
		sync.Mutex
		streaks map[string]streak // by the name of the task
	}
}

func newFailureSet() *failureSet {
	all := &failureSet{}
	all.mu.streaks = map[string]streak{}
	return all
}

// add records a failed attempt, and reports whether it counts and differs from the previous one that did.
func (all *failureSet) add(t Task, err error) (isNew bool) {
	all.mu.Lock()
	defer all.mu.Unlock()

	before := all.mu.streaks[t.Name]
	if before.expired() {
		before = streak{}
	}
	now := time.Now()
	s := streak{task: t, first: cmp.Or(before.first, now), last: now, err: err, cause: err.Error()}
	all.mu.streaks[t.Name] = s
	return s.counts() && (!before.counts() || before.cause != s.cause)
}

// remove records a successful attempt, and reports whether the task was failing.
func (all *failureSet) remove(t Task) (wasFailing bool) {
	all.mu.Lock()
	defer all.mu.Unlock()

	wasFailing = all.mu.streaks[t.Name].counts()
	delete(all.mu.streaks, t.Name)
	return wasFailing
}

// streak is a series of consecutive failed attempts. The zero value is an empty series.
type streak struct {
	task        Task
	first, last time.Time
	err         error  // of the last attempt
	cause       string // the text of err
}

// counts reports whether the task is considered to be failing.
func (s streak) counts() bool {
	return !s.first.IsZero() && s.last.Sub(s.first) >= s.task.Grace && !s.expired()
}

func (s streak) expired() bool { return s.task.Expiry > 0 && time.Since(s.last) >= s.task.Expiry }

func (s streak) problem() string {
	cause := strings.ReplaceAll(s.cause, "\n", "; ") // errors.Join separates errors with newlines
	return s.task.Message + " (" + cause + "): " + s.task.Hint
}
