package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/time/rate"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/config"
	"pontoon/internal/base/wait"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
)

const (
	// rejectedPause is the time between attempts to register a key after a rejection. Each may cost a password check.
	rejectedPause = 3 * time.Second
	// unregisteredGrace is the time between SIGTERM and SIGKILL for a command whose key cannot be registered.
	unregisteredGrace = 10 * time.Second
)

// invalidRegistration lists the errors that only other arguments can fix. A proxy's errors have no code.
var invalidRegistration = []api.Code{api.CodeBadRequest, api.CodeKeyTooLong, api.CodeTooLarge, api.CodePathNotFound}

// RegisterCommand returns pontoon register.
func RegisterCommand() *cobra.Command {
	var ttl time.Duration
	c := &cobra.Command{
		Use:   "register KEY VALUE [-- CMD ...]",
		Short: "register a key until this command is stopped, or while CMD is running",
		Long: `Register KEY, so that others can find it, until this command is stopped, or while CMD is
running. If the key is deleted, write it again. While the cluster is unavailable or full, keep trying.

If another client writes a different value, or if the credentials are rejected, the command fails.
With CMD, it warns instead, and registers KEY again once that value is gone or the credentials work.
If KEY or VALUE is invalid, or the endpoint is etcd's client URL, it terminates CMD and exits with 1.
Otherwise, the exit code is that of CMD.

SIGINT and SIGTERM end the registration, and are passed on to CMD and its child processes; a second one
kills them. SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are passed on only to CMD, so that a supervisor can
reload it. The limits in pontoon lock --help apply.`,
		Example: "  pontoon register services/web/a 10.0.0.4:8080 -- ./web --port 8080",
	}
	config.DurationVar(c.Flags(), &ttl, "ttl", defaultTTL, "how long the key remains if this process is killed")
	return core.Policy{OutlastsOutages: true}.ClusterCommand(c, 2, 2, func(c *core.Call) error {
		if err := checkTTL(ttl); err != nil {
			return err
		}
		r := registration{call: c, key: c.Arguments[0], value: c.Arguments[1], ttl: ttl}
		if len(c.Program) == 0 {
			return c.KeepTrying(c.Context(), func() error { return r.register(c.Context()) })
		}
		return r.runRegistered()
	})
}

// registration keeps a key registered.
type registration struct {
	call       *core.Call
	key, value string
	ttl        time.Duration
}

// runRegistered runs the command after --, and keeps the key registered until the command has exited.
func (r *registration) runRegistered() error {
	possible, giveUp := context.WithCancelCause(context.Background())
	defer giveUp(nil)
	ctx, end := context.WithCancel(r.call.Context())
	var registering sync.WaitGroup
	registering.Go(func() {
		if err := r.stayRegistered(ctx); err != nil {
			giveUp(err)
		}
	})

	j := newJob(r.call, r.call.InOrStdin())
	j.held = possible
	j.grace = unregisteredGrace
	err := j.supervise()
	invalid := context.Cause(possible)
	end()
	registering.Wait()
	if invalid != nil {
		return core.Exit(1, fmt.Sprintf("cannot register the key, and terminated %s: %v",
			r.call.Program[0], core.Explain(invalid, nil)))
	}
	return SameExitCode(err)
}

// stayRegistered keeps the key registered until ctx ends, and returns only the errors in invalidRegistration. Other
// rejections can end: a restore brings a token back, and another client's value expires. Stopping the command for them
// would turn one mistake in the cluster into an outage of all registered services.
func (r *registration) stayRegistered(ctx context.Context) error {
	warning := rate.Sometimes{Interval: time.Minute}
	for rejected := false; ; rejected = true {
		err := r.call.KeepTrying(ctx, func() error {
			if rejected {
				if err := r.checkNotOverwritten(ctx); err != nil {
					return err
				}
			}
			return r.register(ctx)
		})
		if ctx.Err() != nil {
			return nil
		}
		if slices.ContainsFunc(invalidRegistration, func(code api.Code) bool { return errors.Is(err, code) }) {
			return err
		}

		warning.Do(func() {
			r.call.Warn("could not register %s; trying again: %v", display.OneLine(r.key), core.Explain(err, nil))
		})
		if wait.Sleep(ctx, rejectedPause) != nil {
			return nil
		}
	}
}

// checkNotOverwritten returns client.ErrOverwritten if the key has another client's value, which a new call to
// Client.Register would replace.
func (r *registration) checkNotOverwritten(ctx context.Context) error {
	current, err := r.call.Get(ctx, r.key, nil)
	switch {
	case errors.Is(err, api.CodeKeyNotFound):
		return nil
	case err != nil:
		return err
	case string(current.Value) != r.value:
		return client.ErrOverwritten
	}
	return nil
}

// register keeps the key registered until ctx ends, or until it is rejected.
func (r *registration) register(ctx context.Context) error {
	if err := checkServesLeases(ctx, r.call.Client); err != nil {
		return err
	}
	err := r.call.Register(ctx, r.key, []byte(r.value), r.ttl)
	if err != nil && ctx.Err() != nil {
		r.call.Warn("%v", err)
		return nil
	}
	return err
}
