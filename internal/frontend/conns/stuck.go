package conns

import (
	"cmp"
	"context"
	"time"

	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/fairshare"
)

// A client counts as stuck if it has received nothing for StuckSteps consecutive pauses of StuckStep. Unlike one long
// pause, these do not add up while the member gets no CPU.
const (
	StuckSteps = 10
	StuckStep  = 100 * time.Millisecond
)

// CloseIfStuck closes the connection if its client is stuck while other requests are waiting for a budget. Call it
// before a write that holds part of that budget, and call stop after the write. c may be nil.
func (c *Conn) CloseIfStuck(held *fairshare.Budget) (stop func()) {
	if c == nil {
		return func() {}
	}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		var before int64
		for steps := 1; wait.Sleep(ctx, StuckStep) == nil; steps++ {
			if now := c.delivered(); now != before {
				before = now
				steps = 0
			}
			if steps >= StuckSteps && held.HasWaiters() {
				c.refusals.Add(held.Name)
				_ = c.Close() // the client is not reading
				return
			}
		}
	}()
	return stop
}

// delivered returns the number of bytes that the client has acknowledged or, if that is unknown, that were written. The
// second number is far coarser: the kernel resumes a blocked write only when much of its buffer is free.
func (c *Conn) delivered() int64 {
	return cmp.Or(acknowledgedBytes(c.Conn), c.written.Load())
}
