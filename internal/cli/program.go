package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	build "github.com/prometheus/common/version"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/host"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/metrics"
	"pontoon/internal/frontend/backup"
	"pontoon/internal/replication/join"
	"pontoon/internal/replication/storage"
)

// Program is the pontoon binary: the client commands, and a member if there is no command.
type Program struct {
	Version string
	// Exit ends the process at once, if the user repeats a signal.
	Exit func(code int)
	// Serve runs a member until ctx ends.
	Serve func(ctx context.Context, cfg config.Config, log *logging.Log) error
}

// versionWithCommit returns the version, followed by the commit if it is known. The commit is unknown in a build
// outside a Git clone.
func (p Program) versionWithCommit(commit string) string {
	if commit == "unknown" {
		return p.Version
	}
	return p.Version + " " + commit
}

// Run runs a client command or a member, depending on the arguments, and returns the exit code.
func (p Program) Run(args []string) int {
	build.Version = p.Version
	if command := Command(args); command != nil {
		host.PostponeFirstCollection()
		return Main(SignalContext(p.Exit), p.versionWithCommit(build.GetRevision()), command, os.Stdout, os.Stderr)
	}

	cfg, err := config.Parse(args, os.Environ())
	switch {
	case errors.Is(err, config.ErrVersion):
		return Main(context.Background(), p.Version, []string{"etcd"}, os.Stdout, os.Stderr)
	case errors.Is(err, config.ErrEtcdHelp):
		return p.Run([]string{"help", "etcd"})
	case errors.Is(err, config.ErrHelp):
		return p.Run([]string{"help"})
	case err != nil:
		fmt.Fprintln(os.Stderr, "pontoon:", err.Error()+Order(args))
		return 2
	}
	return p.runMember(cfg)
}

// runMember runs a member until the process gets a signal, and returns the exit code.
func (p Program) runMember(cfg config.Config) int {
	log, err := logging.Open(cfg, join.Identify(cfg).ID)
	if err != nil {
		fmt.Fprintf(os.Stderr, "pontoon: could not open the log: %v; fix --log-outputs\n", err)
		return 1
	}
	defer func() { _ = log.Sync() }() // fails only if the output is blocked

	for _, w := range cfg.AllWarnings() {
		log.Warn(w)
	}
	zap.RedirectStdLog(log.Logger) // libraries must not write to standard error themselves
	metrics.DroppedLogLines(prometheus.DefaultRegisterer, log.Dropped)

	err = p.Serve(SignalContext(p.Exit, HangupSignals()...), cfg, log)
	err = storage.AddNoRoomHint(err)
	return memberExitCode(backup.AddLocation(err, cfg.BackupDir), log)
}

// memberExitCode returns the exit code for the result of Program.Serve, and logs the error, if any.
func memberExitCode(err error, log *logging.Log) int {
	if err == nil || errors.Is(err, context.Canceled) {
		return 0
	}
	if errors.Is(err, storage.ErrRefused) {
		err = fmt.Errorf("refusing to start: %w", err)
	}
	log.Last("pontoon: " + strings.ReplaceAll(err.Error(), "\n", "; "))
	switch {
	case errors.Is(err, config.ErrUsage):
		return 2
	case errors.Is(err, storage.ErrDisk):
		return 3
	}
	return 1
}
