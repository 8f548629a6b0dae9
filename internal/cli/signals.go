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
)

// Stopped is the cause with which a signal cancels the context of a command or of the server.
type Stopped struct {
	By os.Signal
	At time.Time
}

func (s Stopped) Error() string { return "stopped by a signal: " + s.By.String() }

// signalDebounce is the time within which a second signal counts as a repetition of the first one: timeout(1) sends it
// to the process and to its group, and Ctrl-C is sent by the terminal and by goreman.
const signalDebounce = 500 * time.Millisecond

// These channels keep a job from outliving this process after a second signal. Like signals, they are process-wide.
var (
	jobSlot    = make(chan struct{}, 1) // a semaphore that is held while a job is running, or the process is exiting
	forcedExit = make(chan func())      // asks the running job to kill its processes, and then to call the function
)

// exitAfterJob calls exit after the running job, if any, has been killed.
func exitAfterJob(exit func()) {
	select {
	case forcedExit <- exit:
	case jobSlot <- struct{}{}:
		exit()
		<-jobSlot
	}
}

// SignalContext returns a context that ends at the first signal, so that the process stops gracefully. A second signal
// kills any running job and calls exit. SignalContext handles SIGINT, SIGTERM and any signals passed as more.
func SignalContext(exit func(code int), more ...os.Signal) context.Context {
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, append(more, os.Interrupt, syscall.SIGTERM)...)
	go func() {
		first := Stopped{By: <-signals, At: time.Now()}
		cancel(first)
		for s := range signals {
			if time.Since(first.At) > signalDebounce {
				exitAfterJob(func() { exit(128 + int(s.(syscall.Signal))) }) // the shell convention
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
	if stop, ok := errors.AsType[Stopped](context.Cause(ctx)); ok {
		log.Info("stopped by a signal", zap.Stringer("signal", stop.By), zap.Duration("after", time.Since(stop.At)))
	}
}
