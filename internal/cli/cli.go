// Package cli implements the commands of pontoon, except the server, which runs if there is no command. Most commands
// access a cluster, through package client.
//
//	code := cli.Main(ctx, "0.3.0", []string{"get", "my-key"}, os.Stdout, os.Stderr)
//
// Each command has a function that returns its cobra.Command, with an example, and is listed in [Root]. Package core
// has what all commands share, and package display formats keys, names and times. The larger subjects have their own
// packages: statuscmd (status), job (lock, register, and running a program) and undocmd (history, undo and restore).
//
// Exit codes: 0 success, 1 failure, 2 invalid usage, 3 the cluster is impaired (only status), 4 not found or a
// condition does not hold.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	build "github.com/prometheus/common/version"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	etcdversion "go.etcd.io/etcd/api/v3/version"

	"pontoon/internal/base/config"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/job"
	"pontoon/internal/cli/statuscmd"
	"pontoon/internal/cli/undocmd"
)

// Command returns args (without the program's name) with the command first, or nil if they are for the server. Only
// --json and the flags for the connection may precede the command.
func Command(args []string) []string {
	switch {
	case len(args) == 0:
		return nil
	case args[0] == "etcd" && !isEtcdSubcommand(args[1:]): // it runs a member
		return nil
	case args[0] == "-version" || args[0] == "--version":
		return []string{"version"}
	case !strings.HasPrefix(args[0], "-"):
		return args
	}

	before := pflag.NewFlagSet("", pflag.ContinueOnError)
	before.SetInterspersed(false)
	before.Usage = func() {}
	connectionFlagSet().VisitAll(func(f *pflag.Flag) { before.String(f.Name, "", "") }) // the command checks the values
	core.AcceptCacert(before)
	before.Bool("json", false, "")
	if before.Parse(config.DoubleDash(before, args)) != nil || before.NArg() == 0 {
		return nil // the server reports what is wrong
	}
	return commandFirst(args, len(args)-before.NArg())
}

// isEtcdSubcommand reports whether the arguments of pontoon etcd start with one of its subcommands.
func isEtcdSubcommand(args []string) bool {
	isFirst := func(c *cobra.Command) bool { return c.Name() == args[0] }
	return len(args) > 0 && slices.ContainsFunc(etcdCommand().Commands(), isFirst)
}

// commandFirst returns args with the command, which is at index i, moved to the front.
func commandFirst(args []string, i int) []string {
	return slices.Concat(args[i:i+1], args[:i], args[i+1:])
}

// Order returns a hint for args that the server rejects, if moving a command to the front would help; otherwise "".
func Order(args []string) string {
	for i, arg := range args {
		for _, c := range Root("", io.Discard).Commands() {
			if c.Name() == arg && args[0] != "etcd" {
				return "; put the command first: pontoon " + strings.Join(commandFirst(args, i), " ")
			}
		}
	}
	return ""
}

// Main runs a command in the form that Command returns, and returns the exit code.
func Main(ctx context.Context, version string, command []string, stdout, stderr io.Writer) int {
	// These commands must finish their work if the reader of their output exits, as tee does after Ctrl-C. SIGPIPE
	// still ends the others, as in pontoon ls | head. Unlike signal.Ignore, signal.Notify does not affect child
	// processes.
	if slices.Contains([]string{"backup", "restore", "undo", "apply", "lock", "register"}, command[0]) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	}

	root := Root(version, stdout)
	root.SetArgs(doubleDashes(root, command))
	return core.Execute(ctx, root, stderr)
}

// doubleDashes returns args with two dashes before each long flag. Like the server, commands accept one dash too.
func doubleDashes(root *cobra.Command, args []string) []string {
	all := pflag.NewFlagSet("", pflag.ContinueOnError)
	for _, c := range root.Commands() {
		for _, c := range append(c.Commands(), c) {
			all.AddFlagSet(c.Flags())
		}
	}
	return config.DoubleDash(all, args)
}

// flagError explains an error that cobra found in the flags of c.
func flagError(c *cobra.Command, err error) error {
	text := config.ExplainFlagError(c.Flags(), err)
	unknown, isUnknown := errors.AsType[*pflag.NotExistError](err)
	if !isUnknown {
		return text
	}
	if c.Name() == "get" && unknown.GetSpecifiedName() == "prefix" {
		return core.Exit(2, "get prints a single key; for all keys with a prefix, use pontoon ls --values PREFIX")
	}
	if c.Name() == "undo" && unknown.GetSpecifiedName() == "deleted" { // the closest flag, --delete, deletes keys
		return core.Exit(2, "unknown flag --deleted; to revert only the deletes of a --change, use --only-deletes")
	}
	if unknown.GetSpecifiedName() == "port" && c.Flags().Lookup("endpoints") != nil { // the server has this flag
		return core.Exit(2, "unknown flag --port; to choose a member, use --endpoints HOST:PORT")
	}
	if _, isQuestion := errors.AsType[*config.MisspelledFlagError](text); isQuestion {
		return fmt.Errorf("%w If it is an argument, put -- before it", text)
	}
	return fmt.Errorf("%w; if it is an argument, put -- before it", text)
}

func init() { cobra.EnableCommandSorting = false } // help lists the most common commands first

// Root returns the root command with all others.
func Root(version string, stdout io.Writer) *cobra.Command {
	root := &cobra.Command{
		Use:                "pontoon",
		SilenceErrors:      true,
		SilenceUsage:       true,
		Args:               cobra.ArbitraryArgs,
		DisableFlagParsing: true,
	}
	root.SetOut(stdout)
	root.RunE = func(_ *cobra.Command, args []string) error { return core.UnknownCommand(root, args[0]) }

	setHelp(root)
	root.SetFlagErrorFunc(flagError)

	addGroup(root, "Server", demoCommand(), etcdCommand())
	addGroup(root, "Key", getCommand(), putCommand(), updateCommand(), delCommand(), lsCommand(), watchCommand())
	addGroup(root, "Configuration", exportCommand(), diffCommand(), applyCommand())
	addGroup(root, "Coordination", job.LockCommand(), job.RegisterCommand())
	addGroup(root, "Undo and backup", undocmd.HistoryCommand(), undocmd.UndoCommand(),
		backupCommand(), undocmd.RestoreCommand(), verifyCommand())
	addGroup(root, "Cluster", statuscmd.Command(), membersCommand(), leaderCommand(), recoverCommand())
	addGroup(root, "Security", secretCommand(), caCommand(), tokenCommand())
	addGroup(root, "Other", benchCommand(), completionCommand(), versionCommand(version))
	root.AddCommand(connectionTopic())
	root.SetHelpCommand(helpCommand(root))
	root.SetHelpCommandGroupID("Other")
	root.InitDefaultHelpCmd()
	return root
}

// Args returns the arguments in a command line. A binary named etcd runs pontoon etcd.
func Args(commandLine []string) []string {
	if strings.TrimSuffix(filepath.Base(commandLine[0]), ".exe") == "etcd" {
		return append([]string{"etcd"}, commandLine[1:]...)
	}
	return commandLine[1:]
}

// etcdCommand provides the help, the version and the subcommands of pontoon etcd. Package config parses a member's
// flags.
func etcdCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "etcd [etcd flags]",
		Short: "run a member with etcd's flags; check a swap from etcd, or export the data to go back",
		Long: `Run a member with etcd's flags, ETCD_* variables or --config-file. A binary named etcd does the same.

The member opens only the ports that these settings specify. It logs the settings that it ignores, and does not
start if it cannot honor one that affects security or data. Use PONTOON_* variables for features that etcd lacks,
such as PONTOON_BACKUP_DIR, or PONTOON_LISTEN_CLIENT for the console and the whole HTTP API.

If the data directory is from etcd 3.5 to 3.7 or from etcdutl snapshot restore, the member continues with its data,
once a majority of the members run Pontoon. Run pontoon etcd check first, while etcd is still running. See
docs/from-etcd.md for the steps, and docs/reference/back-to-etcd.md for how to go back.

Commands such as pontoon status, history, undo and backup work at the member's client URL, with the
flags that etcdctl needs there: --endpoints, --cacert, --cert, --key and --user. See docs/reference/etcd-mode.md.

` + config.EtcdHelp(),
		Example: "  pontoon etcd --listen-client-urls http://127.0.0.1:2379 --data-dir data",
		RunE: core.RunE(func(c *cobra.Command) error { // installers parse the first line
			_, err := fmt.Fprintf(c.OutOrStdout(), "etcd Version: %s\nPontoon Version: %s\nGo Version: %s\n",
				etcdversion.Version, build.Version, runtime.Version())
			return err
		}),
	}
	c.AddCommand(etcdCheckCommand(), etcdExportCommand())
	return c
}

func versionCommand(version string) *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "print the version",
		Example: "  pontoon version",
		Args:    cobra.NoArgs,
		RunE: core.RunE(func(c *cobra.Command) error {
			_, err := fmt.Fprintln(c.OutOrStdout(), "pontoon", version, runtime.Version())
			return err
		}),
	}
}

// oneArg checks that there is exactly one argument, and that it is in c.ValidArgs if that is set.
func oneArg(c *cobra.Command, args []string) error {
	if len(args) != 1 {
		return core.Usage(c)
	}
	if c.ValidArgs != nil && !slices.Contains(c.ValidArgs, args[0]) {
		return core.Usage(c)
	}
	return nil
}

func completionCommand() *cobra.Command {
	return &cobra.Command{
		Use:                   "completion bash|zsh|fish",
		Short:                 "print a script for command completion in a shell",
		Long:                  "Print a script for command completion. Bash also needs the package bash-completion.",
		Example:               "  source <(pontoon completion bash)",
		ValidArgs:             []string{"bash", "zsh", "fish"},
		Args:                  oneArg,
		DisableFlagsInUseLine: true,
		RunE: core.RunE(func(c *cobra.Command) error {
			const withDescriptions = true
			root := c.Root()
			out := c.OutOrStdout()
			switch c.Flags().Arg(0) {
			case "bash":
				return root.GenBashCompletionV2(out, withDescriptions)
			case "zsh":
				return root.GenZshCompletion(out)
			}
			return root.GenFishCompletion(out, withDescriptions)
		}),
	}
}
