package core

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// ExitError ends a command with an exit code.
type ExitError struct {
	Code int
	Text string // empty if nothing is left to report
}

func (e *ExitError) Error() string { return e.Text }

// Exit returns an *ExitError. The codes are 1 for a failure, 2 for invalid usage, 3 if the cluster is impaired, and 4
// if something is not found or a condition does not hold.
func Exit(code int, text string) error { return &ExitError{code, text} }

// Execute runs the command that the arguments of root select, prints its error, and returns the exit code.
func Execute(ctx context.Context, root *cobra.Command, stderr io.Writer) int {
	root.SetErr(stderr)
	c, err := root.ExecuteContextC(ctx)
	if err == nil {
		return 0
	}

	e := &ExitError{2, fmt.Sprintf("%v (try %s --help)", err, c.CommandPath())}
	errors.As(err, &e)
	if e.Text != "" {
		fmt.Fprintln(stderr, "pontoon:", MessageLine(e.Text))
	}
	return e.Code
}

// tokenSecret matches a token. Its first group is the part that is not secret.
var tokenSecret = regexp.MustCompile(`(ptn_\S+?_)[0-9a-f]{32,}`)

// MessageLine returns an error or a warning as one line. It hides tokens, which may have been passed in the wrong
// place.
func MessageLine(text string) string {
	return tokenSecret.ReplaceAllString(strings.ReplaceAll(text, "\n", "; "), "${1}...")
}

// RunE returns a function for cobra.Command.RunE: errors of run mean that the command failed, not that it was used
// incorrectly.
func RunE(run func(c *cobra.Command) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, _ []string) error {
		if err := run(c); err != nil {
			return Exit(1, err.Error())
		}
		return nil
	}
}

// Usage returns an error with the syntax of c.
func Usage(c *cobra.Command) error { return fmt.Errorf("usage: %s", c.UseLine()) }

// UnknownCommand returns the error for a name that is not a command of parent, with the closest one.
func UnknownCommand(parent *cobra.Command, name string) error {
	parent.SuggestionsMinimumDistance = 2
	closest := parent.SuggestionsFor(name)
	for _, c := range parent.Commands() {
		if slices.Contains(c.SuggestFor, name) {
			closest = []string{c.Name()}
		}
	}
	if slices.Contains([]string{"run", "serve", "server", "start"}, name) {
		closest = nil // a member is started without a command
	}
	if len(closest) > 0 {
		return fmt.Errorf("unknown command %q; did you mean %s %s?",
			name, parent.CommandPath(), strings.Join(closest, " or "))
	}
	if parent == parent.Root() {
		return fmt.Errorf("unknown command %q; without a command, pontoon runs a member", name)
	}
	return fmt.Errorf("unknown command %q", name)
}

// Stopped is the cause with which a signal cancels the context of a command or of the server.
type Stopped struct {
	By os.Signal
	At time.Time
}

func (s Stopped) Error() string { return "stopped by a signal: " + s.By.String() }
