package host

import (
	"context"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"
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
		log.Warn("the service manager does not read notifications", zap.String("state", state))
	}
}

// send blocks while the service manager is busy.
func send(log *zap.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Warn("could not notify the service manager", zap.String("state", state), zap.Error(err))
	}
}

// ServeWatchdog reports that this process is alive, three times per watchdog timeout, until ctx is done or check fails.
// While check blocks, nothing is reported, and the service manager restarts the process after the timeout.
func ServeWatchdog(ctx context.Context, log *zap.Logger, check func() error) {
	timeout, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		log.Warn("invalid watchdog settings in the environment; no watchdog notifications are sent", zap.Error(err))
	}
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
