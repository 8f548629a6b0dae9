package wait

import (
	"context"
	"slices"
	"sync"
)

// Group is a set of named goroutines that stop together. Its methods may be called concurrently.
type Group struct {
	ctx    context.Context
	cancel context.CancelFunc

	mu struct {
		sync.Mutex
		running []string
	}
	ended chan struct{} // capacity 1: a goroutine has ended
}

// NewGroup returns an empty group.
func NewGroup() *Group {
	ctx, cancel := context.WithCancel(context.Background())
	return &Group{ctx: ctx, cancel: cancel, ended: make(chan struct{}, 1)}
}

// Go runs f in a new goroutine. The context passed to f is canceled when Cancel or Stop is called.
func (g *Group) Go(name string, f func(context.Context)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.running = append(g.mu.running, name)
	go func() {
		defer g.remove(name)
		f(g.ctx)
	}()
}

func (g *Group) remove(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.mu.running, name)
	g.mu.running = slices.Delete(g.mu.running, i, i+1)
	Signal(g.ended)
}

// Cancel cancels the context of the goroutines, without waiting for them.
func (g *Group) Cancel() { g.cancel() }

// Stop cancels the goroutines' context, and waits until all of them have returned. If ctx ends first, it returns the
// names of those that are still running. Calls to Stop must not overlap.
func (g *Group) Stop(ctx context.Context) (running []string) {
	g.cancel()
	for len(g.names()) > 0 {
		select {
		case <-g.ended:
		case <-ctx.Done():
			return g.names()
		}
	}
	return nil
}

func (g *Group) names() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.mu.running)
}
