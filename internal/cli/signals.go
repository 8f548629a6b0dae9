package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/logging"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/job"
)

// signalDebounce is the time within which a second signal counts as a repetition of the first one: timeout(1) sends it
// to the process and to its group, and Ctrl-C is sent by the terminal and by goreman.
const signalDebounce = 500 * time.Millisecond

// SignalContext returns a context that ends at the first signal, so that the process stops gracefully. A second signal
// kills any running job and calls exit. SignalContext handles SIGINT, SIGTERM and any signals passed as more.
func SignalContext(exit func(code int), more ...os.Signal) context.Context {
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, append(more, os.Interrupt, syscall.SIGTERM)...)
	go func() {
		first := core.Stopped{By: <-signals, At: time.Now()}
		cancel(first)
		for s := range signals {
			if time.Since(first.At) > signalDebounce {
				job.KillAndExit(func() { exit(128 + int(s.(syscall.Signal))) }) // the shell convention
			}
		}
	}()
	return ctx
}

// HangupSignals returns SIGHUP if that signal means that the terminal was closed; the process then stops as it does
// after Ctrl-C. Otherwise it ignores SIGHUP, which log rotation and service managers also send.
func HangupSignals() []os.Signal {
	if logging.Terminal(os.Stderr) && !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		return []os.Signal{syscall.SIGHUP}
	}
	signal.Ignore(syscall.SIGHUP)
	return nil
}

// LogSignal logs the signal that has ended ctx, if the member has stopped for no other reason.
func LogSignal(ctx context.Context, err error, log *zap.Logger) {
	if err != nil && !errors.Is(err, context.Canceled) {
		return
	}
	if stop, ok := errors.AsType[core.Stopped](context.Cause(ctx)); ok {
		log.Info("stopped by a signal", zap.Stringer("signal", stop.By), zap.Duration("after", time.Since(stop.At)))
	}
}
