package core

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
)

// Progress is a writer that shows how many bytes have passed through it.
type Progress struct {
	out     io.Writer
	bytes   int64
	printed time.Time // when it was last shown
}

// NewProgress returns a Progress that is shown only if standard error is a terminal.
func NewProgress(c *cobra.Command) *Progress {
	if IsTerminal(c.ErrOrStderr()) {
		return &Progress{out: c.ErrOrStderr(), printed: time.Now()}
	}
	return &Progress{out: io.Discard}
}

func (p *Progress) Write(b []byte) (int, error) {
	p.bytes += int64(len(b))
	if time.Since(p.printed) > 200*time.Millisecond {
		p.printed = time.Now()
		fmt.Fprintf(p.out, "\r%d MB ", p.bytes/1e6)
	}
	return len(b), nil
}

// Clear removes the progress from the terminal. It uses spaces, because a Windows console may not support escape codes.
func (p *Progress) Clear() { fmt.Fprintf(p.out, "\r%12s\r", "") }
