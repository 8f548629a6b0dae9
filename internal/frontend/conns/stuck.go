package conns

import (
	"cmp"
	"context"
	"time"

	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/fairshare"
)

// All APIs use these constants to decide whether a client has stopped reading; see "Clients that do not read" in
// docs/decisions/limits.md. They count time in steps, because short pauses, unlike one long pause, do not add up while
// the member gets no CPU.
const (
	StuckStep   = 100 * time.Millisecond
	StuckSteps  = 30      // for a connection; long enough for TCP to resend a lost packet
	UnreadSteps = 50      // for one stream of a connection that is not stuck
	MinProgress = 4 << 10 // bytes; part of a response, not only a few control frames
)

// Progress tracks a client for which data is waiting. The zero Progress is ready to use.
type Progress struct {
	delivered int64 // bytes, at the last step with progress
	steps     int   // since then
}

// Step records how many bytes the client has received in total. Call it once per StuckStep.
func (p *Progress) Step(delivered int64) {
	p.steps++
	if delivered-p.delivered >= MinProgress {
		*p = Progress{delivered: delivered}
	}
}

// Stuck reports whether the client has received less than MinProgress in the last StuckSteps steps.
func (p *Progress) Stuck() bool { return p.steps >= StuckSteps }

// CloseIfStuck closes the connection if its client is stuck while other requests are waiting for a budget. Call it
// before a write that holds part of that budget, and call stop after the write. c may be nil.
func (c *Conn) CloseIfStuck(held *fairshare.Budget) (stop func()) {
	if c == nil {
		return func() {}
	}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		var progress Progress
		for wait.Sleep(ctx, StuckStep) == nil {
			progress.Step(c.Delivered())
			if progress.Stuck() && held.HasWaiters() {
				c.refusals.Add(held.Name)
				_ = c.Close() // the client is not reading
				return
			}
		}
	}()
	return stop
}

// Written returns the number of bytes that the kernel has accepted for the client.
func (c *Conn) Written() int64 { return c.written.Load() }

// Delivered returns the number of bytes that the client has acknowledged or, if that is unknown, that were written. The
// second number is far coarser: the kernel resumes a blocked write only when much of its buffer is free.
func (c *Conn) Delivered() int64 {
	return cmp.Or(acknowledgedBytes(c.Conn), c.Written())
}
