package wait

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Stop also waits for a goroutine that another one starts while the group is stopping.
func TestGroupWaitsForAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGroup()
		cleanedUp := false
		g.Go("task", func(ctx context.Context) {
			<-ctx.Done()
			g.Go("task", func(context.Context) {
				time.Sleep(time.Hour)
				cleanedUp = true
			})
		})
		if running := g.Stop(t.Context()); running != nil || !cleanedUp {
			t.Errorf("still running: %q; cleaned up: %v", running, cleanedUp)
		}
	})
}

func TestGroupNamesHungGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGroup()
		g.Go("stops", func(ctx context.Context) { <-ctx.Done() })
		g.Go("hangs", func(context.Context) { <-t.Context().Done() })

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if running := g.Stop(ctx); !slices.Equal(running, []string{"hangs"}) {
			t.Errorf("still running: %q", running)
		}
	})
}
