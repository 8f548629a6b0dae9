package fairshare

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"pontoon/internal/base/errs"
)

// Callers run in arrival order, except for one that has given up. A queue exists only while it has a caller.
func TestQueuesKeepOrderAndEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q Queues[string]
		var served []int
		proceed := make(chan struct{})
		join := func(ctx context.Context, id int, want error) {
			go func() {
				err := q.InTurn(ctx, "a", errs.LimitLogins, func() error {
					<-proceed
					served = append(served, id)
					return nil
				})
				if !errors.Is(err, want) {
					t.Errorf("caller %d got %v, want %v", id, err, want)
				}
			}()
			synctest.Wait()
		}

		canceled, cancel := context.WithCancel(t.Context())
		join(t.Context(), 1, nil)
		join(canceled, 2, errs.Overloaded)
		join(t.Context(), 3, nil)
		join(t.Context(), 4, nil)
		cancel()
		synctest.Wait()
		close(proceed)
		synctest.Wait()

		if want := []int{1, 3, 4}; !slices.Equal(served, want) {
			t.Errorf("served callers %v, want %v", served, want)
		}
		if q.Len() != 0 || len(q.mu.byKey) != 0 {
			t.Errorf("%d callers and %d queues remain, want none", q.Len(), len(q.mu.byKey))
		}
	})
}
