package host

import (
	"context"
	"errors"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"

	"pontoon/internal/base/logging"
)

// This file reports to the service manager, usually systemd, that this process is ready, alive or stopping
// (sd_notify(3)). It does nothing if no service manager has requested this in the environment.
//
//	host.Notify(log, host.Ready)
//	go host.ServeWatchdog(ctx, log, func() error { return pingLoop(ctx) })

// The states for Notify.
const (
	Ready    = daemon.SdNotifyReady
	Stopping = daemon.SdNotifyStopping
)

var notifyTask = logging.Task{
	Name:    "service notifications",
	Message: "could not notify the service manager",
	Hint:    "check NOTIFY_SOCKET and the system log",
	Expiry:  time.Minute, // without a watchdog, there is no further notification
}

var watchdogTask = logging.Task{
	Name:    "watchdog",
	Message: "invalid watchdog settings in the environment; no watchdog notifications are sent",
	Hint:    "fix WATCHDOG_USEC and WATCHDOG_PID, and restart the member",
}

// Notify reports a state. It waits for a busy service manager for a second at most, so that one that hangs cannot
// block a shutdown. The state is still reported if the manager recovers later.
func Notify(log *zap.Logger, state string) {
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		send(log, state)
	}()
	select {
	case <-sent:
	case <-time.After(time.Second):
		notifyTask.Report(log, errors.New("the service manager is not reading notifications"), zap.String("state", state))
	}
}

// send blocks while the service manager is busy.
func send(log *zap.Logger, state string) {
	_, err := daemon.SdNotify(false, state)
	notifyTask.Report(log, err, zap.String("state", state))
}

// ServeWatchdog reports that this process is alive, three times per watchdog timeout, until ctx is done or check fails.
// While check blocks, nothing is reported, and the service manager restarts the process after the timeout.
func ServeWatchdog(ctx context.Context, log *zap.Logger, check func() error) {
	timeout, err := daemon.SdWatchdogEnabled(false)
	watchdogTask.Report(log, err)
	if timeout == 0 {
		return
	}

	due := time.Tick(timeout / 3)
	for check() == nil {
		send(log, daemon.SdNotifyWatchdog)
		select {
		case <-due:
		case <-ctx.Done():
			return
		}
	}
}
