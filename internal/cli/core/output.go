package core

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"

	"pontoon/internal/base/logging"
	"pontoon/internal/cli/keyfiles"
)

// Output prints v as JSON if --json is set, and otherwise text.
func (c *Call) Output(v any, text string) error {
	text, err := c.Format(v, text)
	if err != nil {
		return err
	}
	_, err = io.WriteString(c.OutOrStdout(), text)
	return err
}

// Warn prints one line to standard error.
func (c *Call) Warn(format string, args ...any) {
	c.PrintErrln("pontoon:", MessageLine(fmt.Sprintf(format, args...)))
}

// OutputTable is like Output, for text whose first line is a header. Only a terminal gets the header.
func (c *Call) OutputTable(v any, text string) error {
	if !IsTerminal(c.OutOrStdout()) {
		_, text, _ = strings.Cut(text, "\n")
	}
	return c.Output(v, text)
}

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	f, isFile := w.(*os.File)
	return isFile && logging.Terminal(f)
}

// Report is like Output, for a command whose work is done: it succeeds even if the output pipe is closed.
func (c *Call) Report(v any, text string) error {
	if err := c.Output(v, text); !errors.Is(err, syscall.EPIPE) {
		return err
	}
	return nil
}

// Format returns what Output prints.
func (c *Call) Format(v any, text string) (string, error) {
	if c.JSON {
		b, err := json.Marshal(v)
		return string(keyfiles.EscapeControls(b)) + "\n", err
	}
	return text, nil
}
