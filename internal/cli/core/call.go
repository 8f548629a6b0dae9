// Package core has what all commands share: the connection to the cluster and its flags, input and output, and exit
// codes.
//
// A command that accesses a cluster passes its cobra.Command to [ClusterCommand], with a function that gets a [Call].
// Other commands use [RunE]. Errors that cobra finds before it calls RunE, and errors of RunE that are not an
// [*ExitError], are usage errors.
package core

import (
	"bufio"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"
	"golang.org/x/time/rate"

	"pontoon/client"
)

// Call is one execution of a command.
type Call struct {
	*cobra.Command
	*client.Client                 // nil if the command needs no cluster
	Options        *client.Options // of Client
	Arguments      []string        // before --
	Program        []string        // after --: the program to run, with its arguments
	JSON           bool            // print JSON

	policy         Policy
	connectionArgs []string       // see CommandLine
	answers        *bufio.Scanner // of standard input; nil until the first question
	retryNotice    rate.Sometimes
	connected      atomic.Bool             // an endpoint has accepted a connection
	giveUp         context.CancelCauseFunc // cancels the command's context
}

// Policy says how a command's connection differs from the usual one, which is the zero value.
type Policy struct {
	// OutlastsOutages means that the command uses Call.KeepTrying, which also logs in.
	OutlastsOutages bool
	// WaitFlag names a flag that limits how long the command waits. Unlike other durations, it may be zero. If it is on
	// the command line, OutlastsOutages does not apply.
	WaitFlag string
	// AcceptsClosedCluster skips the login while the cluster awaits a restore, because it has no users yet.
	AcceptsClosedCluster bool
	// LoginFailed, if set, is called instead of the command after a failed login, and returns the command's error.
	LoginFailed func(*Call, error) error
}

// NewCall adds the flag --json to c, and returns a Call without a connection.
func NewCall(c *cobra.Command) *Call {
	x := &Call{Command: c}
	c.Flags().BoolVar(&x.JSON, "json", false, "print the JSON of the API")
	return x
}

// ClusterCommand adds the flags for the connection to c, and makes it execute run with a client for the cluster.
// c accepts minArgs to maxArgs arguments, not counting those after --. An argument [PREFIX] may also be written as
// --prefix P, as in the commands that require this flag.
func ClusterCommand(c *cobra.Command, minArgs, maxArgs int, run func(*Call) error) *cobra.Command {
	return Policy{}.ClusterCommand(c, minArgs, maxArgs, run)
}

// ClusterCommand is like the function of the same name, for a command that follows p.
func (p Policy) ClusterCommand(c *cobra.Command, minArgs, maxArgs int, run func(*Call) error) *cobra.Command {
	o := AddConnectionFlags(c)
	x := NewCall(c)
	x.Options = o
	x.policy = p
	c.DisableFlagsInUseLine = true
	takesCommand := strings.Contains(c.Use, "-- CMD")
	var prefixes []string
	if strings.Contains(c.Use, "[PREFIX]") {
		c.Flags().StringArrayVar(&prefixes, "prefix", nil, "select the keys that start with `P`, like the argument PREFIX")
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		x.Arguments = args
		if dash := c.ArgsLenAtDash(); dash >= 0 && takesCommand {
			x.Arguments = args[:dash]
			x.Program = args[dash:]
		}
		x.Arguments = slices.Concat(x.Arguments, prefixes)
		if len(x.Arguments) < minArgs || len(x.Arguments) > maxArgs {
			if c.HasSubCommands() && maxArgs == 0 {
				return UnknownCommand(c, x.Arguments[0])
			}
			return Usage(c)
		}
		return x.RunConnected(run)
	}
	return c
}

// RunConnected connects to the cluster, calls run, and explains its error.
func (c *Call) RunConnected(run func(*Call) error) error {
	ctx, giveUp := context.WithCancelCause(c.traceConnections(c.Context()))
	defer giveUp(nil)
	c.SetContext(ctx)
	c.giveUp = giveUp
	if err := c.connect(); err != nil {
		return err
	}

	var err error
	if !c.OutlastsOutages() { // otherwise, KeepTrying logs in
		err = c.logIn(ctx)
	}
	if err == nil {
		err = run(c)
	} else if c.policy.LoginFailed != nil {
		err = c.policy.LoginFailed(c, err)
	}

	stopped := context.Cause(ctx)
	if errors.Is(stopped, errNoMember) || (stopped == nil && c.foundNoMember(err)) {
		return Exit(1, errNoMember.Error()+"\n"+noMemberHint)
	}
	return Explain(err, stopped)
}

// Arg returns argument i, or "" if there are fewer.
func (c *Call) Arg(i int) string {
	if i < len(c.Arguments) {
		return c.Arguments[i]
	}
	return ""
}
