package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/time/rate"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/config"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/shell"
	"pontoon/internal/cli/keyfiles"
)

// call is one execution of a command.
type call struct {
	*cobra.Command
	*client.Client                 // nil if the command needs no cluster
	options        *client.Options // of Client
	args           []string        // before --
	argv           []string        // after --: the program to run, with its arguments
	json           bool            // print JSON

	connectionArgs []string       // see commandLine
	answers        *bufio.Scanner // of standard input; nil until the first question
	retryNotice    rate.Sometimes
	connected      atomic.Bool             // an endpoint has accepted a connection
	giveUp         context.CancelCauseFunc // cancels the command's context
}

// newCall adds the flag --json to c.
func newCall(c *cobra.Command) *call {
	x := &call{Command: c}
	c.Flags().BoolVar(&x.json, "json", false, "print the JSON of the API")
	return x
}

// clusterCommand adds the flags for the connection to c, and makes it execute run with a client for the cluster.
// c accepts minArgs to maxArgs arguments, not counting those after --. An argument [PREFIX] may also be written as
// --prefix P, as in the commands that require this flag.
func clusterCommand(c *cobra.Command, minArgs, maxArgs int, run func(*call) error) *cobra.Command {
	o := connectionOptions(c)
	x := newCall(c)
	x.options = o
	c.DisableFlagsInUseLine = true
	takesCommand := strings.Contains(c.Use, "-- CMD")
	var prefixes []string
	if strings.Contains(c.Use, "[PREFIX]") {
		c.Flags().StringArrayVar(&prefixes, "prefix", nil, "select the keys that start with `P`, like the argument PREFIX")
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		x.args = args
		if dash := c.ArgsLenAtDash(); dash >= 0 && takesCommand {
			x.args = args[:dash]
			x.argv = args[dash:]
		}
		x.args = slices.Concat(x.args, prefixes)
		if len(x.args) < minArgs || len(x.args) > maxArgs {
			if c.HasSubCommands() && maxArgs == 0 {
				return unknownCommand(c, x.args[0])
			}
			return usage(c)
		}
		return x.execute(run)
	}
	return c
}

// execute connects to the cluster, calls run, and explains its error.
func (c *call) execute(run func(*call) error) error {
	ctx, giveUp := context.WithCancelCause(c.traceConnections(c.Context()))
	defer giveUp(nil)
	c.SetContext(ctx)
	c.giveUp = giveUp
	if err := c.connect(); err != nil {
		return errors.New(strings.TrimPrefix(err.Error(), "pontoon client: "))
	}

	var err error
	if !c.outlastsOutages() { // otherwise, keepTrying logs in
		err = c.logIn(ctx)
	}
	if err == nil {
		err = run(c)
	} else if c.Name() == "status" { // a login needs a majority, so its failure may be the verdict
		err = c.showUnreachable(err)
	}

	stopped := context.Cause(ctx)
	if errors.Is(stopped, errNoMember) || (stopped == nil && c.foundNoMember(err)) {
		return &exitError{1, errNoMember.Error() + "\n" + noMemberHint}
	}
	return explain(err, stopped)
}

// connect completes c.options from the environment, and sets c.Client.
func (c *call) connect() (err error) {
	c.connectionArgs = connectionArgs(c.Flags())
	if err := fromEnvironment(c.Command, c.flagsFromEnvironment()...); err != nil {
		return err
	}
	if err := checkDurations(c.Command); err != nil {
		return err
	}
	if user := c.Flag("user").Value.String(); user != "" && !strings.Contains(user, ":") {
		return errors.New("--user must have the form NAME:PASSWORD; set PONTOON_USER to hide it from other users")
	}
	certificateFromEnvironment(c.options)
	if len(c.options.Endpoints) == 0 && onlyListener(etcdEndpoint, client.DefaultEndpoints()) {
		c.PrintErrln("pontoon: using etcd's default address", etcdEndpoint, "(see --endpoints)")
		c.options.Endpoints = []string{etcdEndpoint}
	}

	c.retryNotice.Interval = time.Minute
	c.options.OnRetry = c.handleRetry
	c.Client, err = client.New(*c.options)
	return err
}

// endpoints returns the addresses that the command tries.
func (c *call) endpoints() []string {
	if len(c.options.Endpoints) == 0 {
		return client.DefaultEndpoints()
	}
	return c.options.Endpoints
}

// connectionOptions adds the flags for the connection to c, and returns the options that they set.
func connectionOptions(c *cobra.Command) *client.Options {
	o := &client.Options{}
	f := c.Flags()
	f.SortFlags = false
	f.StringSliceVar(&o.Endpoints, "endpoints", nil,
		"client `addresses` of members, or etcd's client URLs if they run with etcd's flags")
	f.StringVar(&o.SecretFile, "secret-file", "", "`file` with the cluster secret, for full access unless a token is set")
	f.StringVar(&o.Token, "token", "", "access `token`")
	f.String("user", "", "`name:password` of an etcd user, to log in at etcd's client URL")
	f.StringVar(&o.CAFile, "ca", "", "CA certificate `file`, as printed by pontoon ca (also --cacert)")
	config.DurationVar(f, &o.Timeout, "timeout", 10*time.Second, "how long to keep trying")
	f.StringVar(&o.CertFile, "cert", "", "client certificate `file` (variable: PONTOON_CLIENT_CERT)")
	f.StringVar(&o.KeyFile, "key", "", "`file` with its private key, if not in the same file (variable: PONTOON_CLIENT_KEY)")
	acceptCacert(f)
	return o
}

// connectionFlags are the flags for the connection that have a variable of the same name.
var connectionFlags = []string{"endpoints", "secret-file", "token", "user", "ca", "timeout"}

// flagsFromEnvironment returns the connection flags whose variables apply. PONTOON_USER does not apply if the command
// line has --token, because the login would replace that token.
func (c *call) flagsFromEnvironment() []string {
	return slices.DeleteFunc(slices.Clone(connectionFlags), func(name string) bool {
		return name == "user" && c.Flags().Changed("token")
	})
}

// fromEnvironment sets the given flags from their variables, skipping flags that c lacks or that are on the command
// line. The variables are not used as default values, because the help would print them.
func fromEnvironment(c *cobra.Command, flags ...string) error {
	for _, name := range flags {
		if c.Flag(name) == nil {
			continue
		}
		if err := config.SetFromVariable(c.Flags(), name, os.Getenv(config.Variable(name))); err != nil {
			return err
		}
	}
	return nil
}

// checkDurations returns an error if a duration on the command line is not positive. Package client would treat it as
// missing.
func checkDurations(c *cobra.Command) (err error) {
	c.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.Type() != "duration" || f.Name == "wait" && c.Name() == "lock" { // lock accepts --wait 0
			return
		}
		if value := f.Value.String(); value == "0s" || value[0] == '-' {
			err = fmt.Errorf("--%s must be positive, not %s", f.Name, value)
		}
	})
	return err
}

const access = "use the --secret-file of this cluster, or its --ca and a --token, a --user, or --cert and --key"

// Members return hints for users of the HTTP API. cliHints replaces requests and options with commands and flags, and
// httpClause finds clauses that only apply to HTTP.
var (
	cliHints = strings.NewReplacer(
		"GET /v1/status of the leader", "pontoon status",
		"GET /v1/status", "pontoon status",
		"GET /v1/members", "pontoon members",
		"GET /v1/kv", "pontoon ls",
		"GET /v1/tokens", "pontoon token list",
		"POST /v1/tokens/NAME", "pontoon token update NAME",
		"POST /v1/tokens", "pontoon token create",
		"?force=true", "--force",
		"allow_anonymous=true", "--allow-anonymous",
		"tokens=true", "--tokens",
		"?timeout=", "--timeout",
		"with revision=", "with --revision ",
		`"grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true`, "--write "+shell.Quote("")+" --cluster --tokens",
		"send the whole backup again", "run the same command again",
	)
	httpClause = regexp.MustCompile(`(^|; )[^;]*(/v1/|PUT|=|")[^;]*`)
)

// cliHint adapts a member's hint for the command line.
func cliHint(hint string) string {
	return strings.TrimPrefix(httpClause.ReplaceAllString(cliHints.Replace(hint), ""), "; ")
}

// explain adds the exit code and a hint to an error. stopped is the signal that ended the command, or nil.
func explain(err, stopped error) error {
	if _, done := errors.AsType[*exitError](err); done || err == nil {
		return err
	}
	e, is := errors.AsType[*client.Error](err)
	if !is {
		if stopped != nil {
			err = stopped // the signal is the real cause
		}
		return &exitError{1, err.Error()}
	}

	text, hint := textAndHint(e)
	if stopped != nil {
		text = stopped.Error()
	} else if hint != "" {
		text += "\n" + hint
	}
	if e.Outcome == api.OutcomeUnknown {
		text += "\nthe outcome is unknown: check before you retry"
	}
	return &exitError{exitCode(e), text}
}

// textAndHint describes an error response for the command line. The hint may be empty.
func textAndHint(e *client.Error) (text, hint string) {
	text = strings.TrimSpace(e.Error())
	hint = cliHint(e.Hint)
	switch {
	case e.Code == api.CodeKeyNotFound:
		hint = strings.TrimPrefix(hint+"; pontoon ls lists the existing keys", "; ")
	case e.Code == api.CodePreconditionFailed && e.CurrentRevision != 0:
		hint = "pontoon get --json shows the current version of the key"
	case e.Status == 0 && strings.Contains(e.Detail, "dial"):
		hint = "check that the members are running, and that --endpoints has their client ports"
	case e.Code == api.CodeUnauthenticated && strings.Contains(e.Detail, "remote error: tls"):
		hint = certificateHint
	case e.Code == api.CodeUnauthenticated && !strings.Contains(hint, "--"), // the member has not named the flags to use
		strings.Contains(e.Detail, "unknown authority"):
		hint = access
	case strings.Contains(e.Detail, "https only"):
		text = "the members require TLS"
		hint = access
	}
	return text, hint
}

// exitCode returns the exit code for an error response.
func exitCode(e *client.Error) int {
	switch e.Code {
	case api.CodeKeyNotFound, api.CodeLeaseNotFound, api.CodeMemberNotFound, api.CodeTokenNotFound,
		api.CodePreconditionFailed:
		return 4
	case api.CodeBadRequest:
		if e.Line == 0 { // otherwise the backup is wrong, not the command
			return 2
		}
	}
	return 1
}

// print prints v as JSON if --json is set, and otherwise text.
func (c *call) print(v any, text string) error {
	text, err := c.format(v, text)
	if err != nil {
		return err
	}
	_, err = io.WriteString(c.OutOrStdout(), text)
	return err
}

// warn prints one line to standard error.
func (c *call) warn(format string, args ...any) {
	c.PrintErrln("pontoon:", messageLine(fmt.Sprintf(format, args...)))
}

// printTable is like print, for text whose first line is a header. Only a terminal gets the header.
func (c *call) printTable(v any, text string) error {
	if !isTerminal(c.OutOrStdout()) {
		_, text, _ = strings.Cut(text, "\n")
	}
	return c.print(v, text)
}

func isTerminal(w io.Writer) bool {
	f, isFile := w.(*os.File)
	return isFile && logging.Terminal(f)
}

// report is like print, for a command whose work is done: it succeeds even if the output pipe is closed.
func (c *call) report(v any, text string) error {
	if err := c.print(v, text); !errors.Is(err, syscall.EPIPE) {
		return err
	}
	return nil
}

// format returns what print prints.
func (c *call) format(v any, text string) (string, error) {
	if c.json {
		b, err := json.Marshal(v)
		return string(keyfiles.EscapeControls(b)) + "\n", err
	}
	return text, nil
}

// arg returns argument i, or "" if there are fewer.
func (c *call) arg(i int) string {
	if i < len(c.args) {
		return c.args[i]
	}
	return ""
}
