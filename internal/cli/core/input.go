package core

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"pontoon/internal/base/logging"
	"pontoon/internal/cli/display"
)

// Stdin returns a reader for standard input that fails when c is stopped. Closing os.Stdin would not interrupt a read
// from a terminal.
func Stdin(c *cobra.Command) io.ReadCloser {
	r, w := io.Pipe()
	in := c.InOrStdin()
	go func() {
		_, err := io.Copy(w, in)
		w.CloseWithError(err)
	}()
	context.AfterFunc(c.Context(), func() { w.CloseWithError(context.Cause(c.Context())) })
	return r
}

// OpenInput opens a file or a stream for reading; - is standard input. Commands must not read standard input otherwise,
// because it belongs to their caller: in a shell loop, it may contain the remaining file names.
func OpenInput(c *cobra.Command, name string) (io.ReadCloser, error) {
	if name == "-" {
		return Stdin(c), nil
	}
	return os.Open(name)
}

// AddYesFlag adds --yes to c.
func AddYesFlag(c *cobra.Command) *bool {
	return c.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
}

// CanAsk reports whether the user can be prompted. A pipe or a file on standard input belongs to the caller (see
// OpenInput).
func (c *Call) CanAsk() bool { return c.InOrStdin() != os.Stdin || logging.Terminal(os.Stdin) }

// Ask prints a question, and returns the answer, which is empty if standard input ends.
func (c *Call) Ask(question string) string {
	if c.answers == nil {
		c.answers = bufio.NewScanner(Stdin(c.Command))
	}
	c.PrintErr(question + " ")
	if !c.answers.Scan() {
		return ""
	}
	return strings.TrimSpace(c.answers.Text())
}

// ConfirmUnless returns an error unless the user agrees to the plan, or has agreed with --yes.
func (c *Call) ConfirmUnless(yes bool) error {
	if yes {
		return nil
	}
	return c.Confirm()
}

// Confirm returns an error unless the user agrees to the plan.
func (c *Call) Confirm() error {
	if !c.CanAsk() {
		return errors.New("nothing was changed: standard input is not a terminal; add --yes to apply this plan")
	}
	return c.Agree("Apply this plan?")
}

// Agree asks a question, and returns an error unless the answer is yes.
func (c *Call) Agree(question string) error {
	answer := strings.ToLower(c.Ask(question + " [y/N]"))
	if answer != "y" && answer != "yes" {
		return Exit(1, "not confirmed; nothing was changed")
	}
	return nil
}

// DescribeCluster returns a sentence that helps users notice when they are about to change the wrong cluster.
func (c *Call) DescribeCluster() (string, error) {
	s, err := c.Status(c.Context(), 0)
	return fmt.Sprintf("Cluster %s has %s.", s.ClusterID, display.CountKeys(s.Keys)), err
}
