package httpd

import (
	"context"
	"time"
)

// bounded returns the context for a wait on the store. A request is canceled when its client leaves only if it may wait
// for a long time, because net/http also reports a client as gone that has closed only its sending half of the
// connection, as `nc -N` does, and still waits for the response.
func (c *apiCall) bounded() (context.Context, context.CancelFunc) {
	ctx := c.r.Context()
	if time.Until(c.deadline) <= c.api.l.DefaultTimeout {
		ctx = context.WithoutCancel(ctx)
	}
	return context.WithDeadline(ctx, c.deadline)
}
