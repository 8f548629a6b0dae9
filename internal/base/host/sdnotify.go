package host

import (
	"context"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"
)

// This file reports to the service manager that this process is ready, alive or stopping (sd_notify(3)). It does
// nothing if no service manager has requested this in the environment.
//
//	m := host.NewServiceManager(log)
//	m.Tell(host.Ready)
//	go m.Watch(ctx, func() error { return pingLoop(ctx) })

// The states for Manager.Tell.
const (
	Ready    = daemon.SdNotifyReady
	Stopping = daemon.SdNotifyStopping
)

// ServiceManager is the service manager that started this process, usually systemd.
type ServiceManager struct{ log *zap.Logger }

// NewServiceManager returns the service manager that is named in the environment, if any.
func NewServiceManager(log *zap.Logger) *ServiceManager { return &ServiceManager{log} }

// Tell reports a state. It waits for a busy service manager for a second at most, so that one that hangs cannot
// block a shutdown. The state is still reported if the manager recovers later.
func (m *ServiceManager) Tell(state string) {
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		m.send(state)
	}()
	select {
	case <-sent:
	case <-time.After(time.Second):
		m.log.Warn("the service manager does not read notifications", zap.String("state", state))
	}
}

// send blocks while the service manager is busy.
func (m *ServiceManager) send(state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		m.log.Warn("could not notify the service manager", zap.String("state", state), zap.Error(err))
	}
}

// Watch reports that this process is alive, three times per watchdog timeout, until ctx is done or check fails.
// While check blocks, nothing is reported, and the service manager restarts the process after the timeout.
func (m *ServiceManager) Watch(ctx context.Context, check func() error) {
	timeout, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		m.log.Warn("invalid watchdog settings in the environment; no watchdog notifications are sent", zap.Error(err))
	}
	if timeout == 0 {
		return
	}
	for due := time.Tick(timeout / 3); check() == nil; {
		m.send(daemon.SdNotifyWatchdog)
		select {
		case <-due:
		case <-ctx.Done():
			return
		}
	}
}
