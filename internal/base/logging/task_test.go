package logging

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestTaskReport(t *testing.T) {
	type step struct {
		after  time.Duration
		result string // "ok", an error, or "" if there is no attempt
		want   string // the error that the status shows afterward
		errors int    // logged so far
	}
	for name, x := range map[string]struct {
		task  Task
		steps []step
	}{
		"until a success": {Task{}, []step{
			{0, "ok", "", 0}, {0, "a", "a", 1}, {time.Hour, "", "a", 1}, {0, "a", "a", 1}, {0, "b\nc", "b; c", 2},
			{0, "ok", "", 2}, {0, "b\nc", "b; c", 3},
		}},
		"grace": {Task{Grace: time.Minute}, []step{
			{0, "a", "", 0}, {59 * time.Second, "a", "", 0}, {0, "ok", "", 0},
			{time.Second, "a", "", 0}, {time.Minute, "", "", 0}, {0, "a", "a", 1}, {0, "ok", "", 1},
		}},
		"expiry": {Task{Expiry: time.Minute}, []step{
			{0, "a", "a", 1}, {59 * time.Second, "a", "a", 1}, {59 * time.Second, "", "a", 1}, {time.Second, "", "", 1},
			{0, "a", "a", 2},
		}},
		"unrelated failures do not add up": {Task{Grace: time.Second, Expiry: time.Minute}, []step{
			{0, "a", "", 0}, {time.Hour, "a", "", 0}, {time.Second, "a", "a", 1},
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.ErrorLevel)
			log := TrackFailures(zap.New(core))
			task := x.task
			task.Message = "failed"
			task.Hint = "fix it"
			for i, s := range x.steps {
				time.Sleep(s.after)
				if s.result == "ok" {
					task.Report(log, nil)
				} else if s.result != "" {
					task.Report(log, errors.New(s.result))
				}

				var want []string
				if s.want != "" {
					want = []string{"failed (" + s.want + "): fix it"}
				}
				if got := Failures(log); !slices.Equal(got, want) || logs.Len() != s.errors {
					t.Errorf("%s, step %d: failures %q, want %q; %d errors, want %d", name, i, got, want, logs.Len(), s.errors)
				}
			}
		})
	}
}

// Derived loggers share the failures, at any log level. Tasks do not affect each other.
func TestFailuresAreShared(t *testing.T) {
	core, _ := observer.New(zap.ErrorLevel)
	log := TrackFailures(zap.New(core))
	derived := map[string]*zap.Logger{
		"with":    log.With(zap.Int("a", 1)),
		"named":   log.Named("a"),
		"sampled": Sampled(log),
		"limited": RateLimited(log),
	}
	for name, l := range derived {
		Task{Name: name, Message: name}.Report(l, errors.New("e"))
	}
	Task{Name: "named"}.Report(log, nil)

	if got, want := Failures(log), []string{"limited (e): ", "sampled (e): ", "with (e): "}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := Failures(TrackFailures(log)); got != nil {
		t.Errorf("a new member has the failures %q", got)
	}
}

func TestMonitorDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := TrackFailures(zap.NewNop())
		var dropped atomic.Int64
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go MonitorDropped(ctx, log, dropped.Load)
		synctest.Wait()

		for _, n := range []int64{0, 1, 1, 0} {
			dropped.Add(n)
			time.Sleep(10 * time.Second)
			synctest.Wait()
			if got := Failures(log); len(got) != int(n) {
				t.Errorf("after %d more dropped lines, the failures are %q", n, got)
			}
		}
	})
}

func TestCountFailures(t *testing.T) {
	log := TrackFailures(zap.NewNop())
	target := errors.New("target")
	Task{Name: "wraps"}.Report(log, errors.Join(errors.New("other"), target))
	Task{Name: "only has the text"}.Report(log, errors.New("target"))
	Task{Name: "within its grace", Grace: time.Hour}.Report(log, target)
	if got := CountFailures(log, target); got != 1 {
		t.Errorf("CountFailures returned %d, want 1", got)
	}
}
